package shardkv

import (
	"fmt"
	"testing"
	"testing/synctest"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/keys/reply"
	"github.com/flotilla-kv/flotilla/internal/testkit/bubble"
	"github.com/flotilla-kv/flotilla/shardkv/internal/batches"
)

// TestProgramsWaitForMemory: others have all memory. Programs that need much wait, without an effect, and get their
// whole results later. Small ones do not wait for them.
func TestProgramsWaitForMemory(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		b, _ := acrossBench(t)
		defer b.server.Close()
		const elements = 2*pagesTogether + 100 // two of them need a page
		b.eval("local e = string.rep('x', 1000) for i = 1, " + fmt.Sprint(elements) + " do redis.call('RPUSH', KEYS[1], e) end return 1")
		synctest.Wait()
		var others []*batches.Claim
		for need := 1 << 30; need > 1<<20; {
			if c := (&batches.Claim{Of: b.server.memory}); c.Grant(need) >= need {
				others = append(others, c)
			} else {
				need /= 2
			}
		}
		read := func(args ...string) *flotillav1.Request {
			run := &flotillav1.Run{Keys: []uint32{1}, Reads: true}
			for _, arg := range args {
				run.Args = append(run.Args, []byte(arg))
			}
			return ask(&flotillav1.Op{Op: &flotillav1.Op_Run{Run: run}})
		}
		ranged, counted := make(chan *flotillav1.Response, 1), make(chan int64, 1)
		go func() { ranged <- b.do(read("lrange", keyIn(0), "0", "-1")) }()
		go func() {
			counted <- b.eval("redis.call('INCR', KEYS[2]) redis.call('LRANGE', KEYS[1], 0, -1) "+
				"return redis.call('INCR', KEYS[2])", keyIn(1))
		}()
		synctest.Wait()
		b.want(b.do(read("llen", keyIn(0))), flotillav1.Code_OK)
		if len(ranged)+len(counted) > 0 {
			t.Error("a program has run without memory")
		}
		others[0].Release() // the turn
		r := b.want(<-ranged, flotillav1.Code_OK)
		if all, err := reply.Decode(r.Results[0].Value); err != nil || len(all.List) != elements {
			t.Errorf("the list has %d elements, want %d (%v)", len(all.List), elements, err)
		}
		if n := <-counted; n != 2 {
			t.Errorf("the script has counted to %d", n)
		}
		if synctest.Wait(); others[0].Grant(1<<30) < 1<<30 {
			t.Error("the turn was not given back")
		}
	})
}
