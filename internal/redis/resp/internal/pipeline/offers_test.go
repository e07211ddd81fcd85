package pipeline

import (
	"slices"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// addCrossing adds a command on two shards.
func addCrossing(p *Pipeline, isWrite bool) {
	op := newGet([]byte("k"))
	if isWrite {
		op = &flotillav1.Op{Op: &flotillav1.Op_Put{Put: &flotillav1.Put{Key: []byte("k")}}}
	}
	p.Add(&Part{OtherShards: []shardmap.ShardID{1}, IsWrite: isWrite, Op: op, MoreOps: []*flotillav1.Op{op}}, Arrival{})
}

// refuse answers a request that has some time left, and returns the request that is sent instead.
func refuse(t *testing.T, p *Pipeline, r *Request, timeLeft time.Duration, response *flotillav1.Response) *Request {
	t.Helper()
	var out Output
	var now time.Time
	p.HandleAnswer(now, r, &Answer{Code: response.Code, Response: response, Inconclusive: true, Deadline: now.Add(timeLeft)}, &out)
	if len(out.ToSubmit) != 1 || len(out.EndedParts) > 0 {
		t.Fatalf("got %+v, want only one request to submit", out)
	}
	if got := out.ToSubmit[0].Timeout; got != timeLeft {
		t.Errorf("the timeout is %v, want %v", got, timeLeft)
	}
	return out.ToSubmit[0]
}

// offerBatch answers a request with an offer, and returns the request of Runs that takes it.
func offerBatch(t *testing.T, p *Pipeline, r *Request) *Request {
	t.Helper()
	runs := refuse(t, p, r, time.Second, &flotillav1.Response{Code: flotillav1.Code_BUSY, OffersBatch: true})
	ops := runs.Message.Ops
	isPlain := func(op *flotillav1.Op) bool { return op.GetRun() == nil }
	if len(ops) != r.PartCount() || slices.ContainsFunc(ops, isPlain) || !ops[0].GetRun().Contended || !runs.IsWrite {
		t.Fatalf("got %v, want a write with %d Runs that asks for fences", ops, r.PartCount())
	}
	return runs
}

func succeedLast(t *testing.T, p *Pipeline, r *Request) {
	t.Helper()
	if next := succeed(p, r); len(next) > 0 || p.Ops() != 0 || p.StartedCount() != 0 {
		t.Errorf("%d requests and %d operations are left, want none", p.StartedCount(), p.Ops())
	}
}

func TestAnOfferWhoseRunsAreInvalid(t *testing.T) {
	p := newTestPipeline(time.Minute)
	addCrossing(p, true /* isWrite */)
	r := refuse(t, p, offerBatch(t, p, flush(p)[0]), time.Second/2, &flotillav1.Response{Code: flotillav1.Code_INVALID})
	if r.IsRun || r.Message.TakesBatchOffer {
		t.Errorf("got %v, want plain operations that take no further offer", &r.Message)
	}
	succeedLast(t, p, r)
}

func TestAnOfferAfterADroppedResponse(t *testing.T) {
	p := newTestPipeline(time.Minute)
	addCrossing(p, true /* isWrite */)
	p.HandleAnswer(time.Time{}, flush(p)[0], &Answer{Code: flotillav1.Code_BUSY, Inconclusive: true, DroppedBytes: 1}, new(Output))
	succeedLast(t, p, offerBatch(t, p, p.Dropped.Pop()))
}

func TestAnOfferForARequestThatBeginsWithARead(t *testing.T) {
	p := newTestPipeline(time.Minute)
	for _, isWrite := range []bool{false, true, false} {
		addCrossing(p, isWrite)
	}
	succeedLast(t, p, offerBatch(t, p, flush(p)[0]))
}

func TestAnOfferLeavesLaterCommandsTheirTime(t *testing.T) {
	p := newTestPipeline(time.Minute)
	addCrossing(p, true /* isWrite */)
	first := flush(p)[0]
	addCrossing(p, true /* isWrite */)
	if later := succeed(p, offerBatch(t, p, first))[0]; later.Timeout != time.Minute {
		t.Errorf("the later command has a timeout of %v, want a minute", later.Timeout)
	}
}
