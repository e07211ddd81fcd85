package shardkv

import (
	"testing"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/flow/admit"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv/internal/requests"
)

// TestAProgramHasItsOwnMemory checks that a program (here a Redis script) does not refer to its request's
// buffer, which is reused while the program waits. A script's source is copied only if the script is not
// compiled yet.
func TestAProgramHasItsOwnMemory(t *testing.T) {
	withServer(t, func(t *testing.T, b *testServer) {
		for _, wantCompiled := range []bool{false, true} {
			run := &flotillav1.Run{Keys: []uint32{3}}
			for _, arg := range []string{"eval", "return 'answer ' .. #KEYS[1]", "1", keyIn(0)} {
				run.Args = append(run.Args, []byte(arg))
			}
			r, err := requests.Decode(newRequest(&flotillav1.Op{Op: &flotillav1.Op_Run{Run: run}}), shardmap.Sharding{Shards: 4}, nil)
			if err != nil {
				t.Fatal(err)
			}
			b.server.interpreter.KeepScripts(r.Program)
			if isCompiled := r.Program.Commands[0].Script != nil; isCompiled != wantCompiled {
				t.Errorf("the script is compiled: %v, want %v", isCompiled, wantCompiled)
			}
			for _, arg := range run.Args {
				clear(arg)
			}
			env := b.server.interpreter.NewEnv(nil, 1, new(admit.Claim))
			if got, _ := b.server.interpreter.RunCommand(env, &r.Program.Commands[0]); got.Text != "answer 4" {
				t.Errorf("the script replied %q, want \"answer 4\"", got.Text)
			}
			if string(r.Program.Keys[0]) != keyIn(0) {
				t.Errorf("the program's key is %q, want %q", r.Program.Keys[0], keyIn(0))
			}
		}
	})
}
