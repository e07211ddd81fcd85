package shardkv

import (
	"fmt"
	"testing"
	"testing/synctest"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/keys/reply"
	"github.com/flotilla-kv/flotilla/internal/testkit/bubble"
)

// TestSlowReadsRunApart reads a whole list that has more pages than may be read together with others, while no more
// long reads may run. Other reads do not wait for it.
func TestSlowReadsRunApart(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		b, _ := acrossBench(t)
		defer b.server.Close()
		const elements = 2*pagesTogether + 100 // two of them need a page
		b.eval("local e = string.rep('x', 1000) for i = 1, " + fmt.Sprint(elements) + " do redis.call('RPUSH', KEYS[1], e) end return 1")
		for range longReadsMax {
			b.server.longReads <- struct{}{}
		}
		read := func(args ...string) *flotillav1.Request {
			run := &flotillav1.Run{Keys: []uint32{1}, Reads: true}
			for _, arg := range args {
				run.Args = append(run.Args, []byte(arg))
			}
			return ask(&flotillav1.Op{Op: &flotillav1.Op_Run{Run: run}})
		}
		done := make(chan *flotillav1.Response, 1)
		go func() { done <- b.do(read("lrange", keyIn(0), "0", "-1")) }()
		synctest.Wait()
		b.want(b.do(read("llen", keyIn(0))), flotillav1.Code_OK)
		if len(done) > 0 {
			t.Error("the long read did not run apart from others")
		}
		for range longReadsMax {
			<-b.server.longReads
		}
		r := b.want(<-done, flotillav1.Code_OK)
		if all, err := reply.Decode(r.Results[0].Value); err != nil || len(all.List) != elements {
			t.Errorf("the list has %d elements, want %d (%v)", len(all.List), elements, err)
		}
	})
}
