package pipeline

import (
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
)

// TestLaterCommandsLeaveACombinedRequestIntact combines a frame and a request with operations. The result refers to the
// frame's bytes. A lane may still be encoding an earlier attempt after the answer, so these bytes must not be reused.
func TestLaterCommandsLeaveACombinedRequestIntact(t *testing.T) {
	for name, answer := range map[string]*Answer{
		"applied": {Response: &flotillav1.Response{Results: make([]*flotillav1.Result, 2)}},
		"refused": {Code: flotillav1.Code_INVALID},
		"dropped": {Code: flotillav1.Code_BUSY, DroppedBytes: 1},
	} {
		p := newTestPipeline(time.Second)
		p.Add(&Part{FrameGroup: 1, Op: newGet([]byte("first"))}, Arrival{})
		p.Add(&Part{Op: newGet([]byte("large"))}, Arrival{})
		combined := flush(p)[0]
		sentOps := combined.Message.Ops
		if len(sentOps) != 2 {
			t.Fatalf("the request has %d operations, want 2", len(sentOps))
		}
		var out Output
		p.HandleAnswer(time.Time{}, combined, answer, &out)
		if answer.Code != flotillav1.Code_OK {
			// The frame is sent alone, succeeds, and is recycled.
			p.HandleAnswer(time.Time{}, out.ToSubmit[0], &Answer{Response: new(flotillav1.Response), Frame: appendOneResult(nil)}, &out)
		}
		p.Add(&Part{Shard: 1, FrameGroup: 1, Op: newGet([]byte("later"))}, Arrival{})
		if key := OnlyKey(sentOps[0]); string(key) != "first" {
			t.Errorf("%s: the first key of the combined request has become %q", name, key)
		}
	}
}
