package pipeline

import (
	"fmt"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/protocol/frame"
	"github.com/flotilla-kv/flotilla/internal/protocol/wire"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

func newTestPipeline(timeout time.Duration) *Pipeline {
	return New(Options{
		Timeout: timeout, AsRun: asRun, ReserveLogged: func(int) bool { return true },
		NewRequest: func() *Request { return new(Request) },
	})
}

func newGet(key []byte) *flotillav1.Op {
	return &flotillav1.Op{Op: &flotillav1.Op_Get{Get: &flotillav1.Get{Key: key}}}
}

// flush returns the requests that Flush submits.
func flush(p *Pipeline) []*Request {
	var out Output
	p.Flush(&out)
	return out.ToSubmit
}

// succeed answers a request that is not a frame, and returns the requests to submit next.
func succeed(p *Pipeline, r *Request) []*Request {
	var out Output
	p.HandleAnswer(time.Time{}, r, &Answer{Response: &flotillav1.Response{Results: make([]*flotillav1.Result, r.Ops)}}, &out)
	return out.ToSubmit
}

// TestReadsOfLongKeysFitTheirFrames checks that reads start a new frame when one is full, although the size limit of a
// read request is higher than that of a frame.
func TestReadsOfLongKeysFitTheirFrames(t *testing.T) {
	const reads = 200
	p := newTestPipeline(time.Second)
	key := make([]byte, 10<<10)
	for shard := range shardmap.ShardID(reads) {
		p.Add(&Part{Shard: shard, FrameGroup: 1, Op: newGet(key), Bytes: len(key)}, Arrival{})
	}
	framedReads := 0
	for _, r := range flush(p) {
		_, n := frame.Check(r.Message.Frame, reads)
		framedReads += n
	}
	if framedReads != reads {
		t.Errorf("%d of %d reads are in valid frames", framedReads, reads)
	}
}

// TestARequestKeepsItsForm checks that a part that does not fit a frame starts the next request. Later small parts join
// that request, so alternating sizes do not cost a round trip each.
func TestARequestKeepsItsForm(t *testing.T) {
	p := newTestPipeline(time.Second)
	for range 3 {
		p.Add(&Part{FrameGroup: 1, Op: newGet([]byte("small"))}, Arrival{})
		p.Add(&Part{Op: newGet([]byte("large")), Bytes: MergeRunBytesMax}, Arrival{})
	}
	firstRequests := flush(p)
	if len(firstRequests) != 1 || !firstRequests[0].IsFrame() || firstRequests[0].Ops != 1 {
		t.Fatalf("got %d requests at first, want a frame with one command", len(firstRequests))
	}
	var out Output
	p.HandleAnswer(time.Time{}, firstRequests[0], &Answer{Response: new(flotillav1.Response), Frame: appendOneResult(nil)}, &out)
	if len(out.ToSubmit) != 1 || out.ToSubmit[0].IsFrame() || len(out.ToSubmit[0].Message.Ops) != 5 {
		t.Errorf("got %d requests next, want one with the other five commands as operations", len(out.ToSubmit))
	}
}

// appendOneResult appends the response to a command with one operation.
func appendOneResult(buf []byte) []byte { return wire.AppendAnswer(buf, []*flotillav1.Result{{}}) }

// TestAMalformedFrameResponse checks that a response that is too short fails only the commands that it lacks.
func TestAMalformedFrameResponse(t *testing.T) {
	p := newTestPipeline(time.Second)
	for range 2 {
		p.Add(&Part{FrameGroup: 1, Op: newGet([]byte("k"))}, Arrival{})
	}
	var out Output
	p.HandleAnswer(time.Time{}, flush(p)[0], &Answer{Response: new(flotillav1.Response), Frame: appendOneResult(nil)}, &out)
	if len(out.EndedParts) != 2 || out.EndedParts[0].Outcome != Done || out.EndedParts[1].Outcome != Malformed {
		t.Errorf("got %+v, want one part that is done and one that is malformed", out.EndedParts)
	}
}

// TestFramesAllocateNothing checks the hot path: small commands that succeed in a frame.
func TestFramesAllocateNothing(t *testing.T) {
	const commands = 16
	p := newTestPipeline(time.Second)
	op := newGet([]byte("k"))
	answer := Answer{Response: new(flotillav1.Response)}
	for range commands {
		answer.Frame = appendOneResult(answer.Frame)
	}
	var out Output
	allocations := testing.AllocsPerRun(100, func() {
		for shard := range shardmap.ShardID(commands) {
			p.Add(&Part{Shard: shard, FrameGroup: 1, Op: op}, Arrival{})
		}
		p.Flush(&out)
		r := out.ToSubmit[0]
		out.Reset()
		p.HandleAnswer(time.Time{}, r, &answer, &out)
		out.Reset()
	})
	if allocations > 0 || p.Ops() > 0 {
		t.Errorf("got %v allocations per frame and %d operations left, want none", allocations, p.Ops())
	}
}

// TestManyWakeupsTakeFewRounds checks that wake-ups of the same kind do not wait for each other, even if there are
// other writes between them. So a long pipeline takes few rounds of requests. During a bulk load that also holds for
// wake-ups of different kinds.
func TestManyWakeupsTakeFewRounds(t *testing.T) {
	const commands, shards = 60_000, 256
	// Each case repeats a sequence of writes, given by their kinds of wake-up. "" is a plain write, and "its expire" is
	// a plain write to the key of the previous command.
	for name, wakeups := range map[string][]string{
		"events": {"", "xadd"}, "bulk load": {"", "lpush", "", "", "zadd", ""}, "lists that expire": {"rpush", "its expire"},
	} {
		p := newTestPipeline(time.Second)
		rounds, added := 0, 0
		for inFlight := []*Request(nil); added < commands || len(inFlight) > 0; rounds++ {
			for ; added < commands && p.Ops() < OpsMax; added++ {
				key := fmt.Append(nil, "key", added)
				wakeup := wakeups[added%len(wakeups)]
				switch wakeup {
				case "xadd":
					key = []byte("events")
				case "its expire":
					key = fmt.Append(nil, "key", added-1)
					wakeup = ""
				}
				p.Add(&Part{Shard: shardmap.Shard(key, shards), IsWrite: true, Wakeup: wakeup, Op: newGet(key), Bytes: 100}, Arrival{})
			}
			var next []*Request
			for _, r := range append(inFlight, flush(p)...) {
				next = append(next, succeed(p, r)...)
			}
			inFlight = next
		}
		t.Logf("%s: %d rounds", name, rounds)
		if rounds > 1000 || p.Ops() > 0 {
			t.Errorf("%s: %d commands took %d rounds, and %d are left", name, commands, rounds, p.Ops())
		}
	}
}

// TestDifferentWakeupsDuringAnOutage checks that wake-ups of different kinds stop waiting for each other once a command
// before them has timed out. Wake-ups that are received after the timeout wait as usual.
func TestDifferentWakeupsDuringAnOutage(t *testing.T) {
	const fullTimeout = 3 * time.Second
	receivedAt := time.Now()
	p := newTestPipeline(fullTimeout)
	add := func(shard int, arrivedAt time.Time) {
		key := fmt.Append(nil, "key", shard)
		wakeup := []string{"lpush", "zadd"}[shard%2]
		p.Add(&Part{Shard: shardmap.ShardID(shard), IsWrite: true, Wakeup: wakeup, Op: newGet(key), Bytes: 100}, Arrival{ReceivedAt: arrivedAt})
	}
	const commands = bulkWakeupOps / 2
	for shard := range commands {
		add(shard, receivedAt)
	}
	firstRequests := flush(p)
	if len(firstRequests) != 1 {
		t.Fatalf("got %d requests at first, want 1", len(firstRequests))
	}
	var out Output
	p.HandleAnswer(receivedAt.Add(fullTimeout), firstRequests[0], &Answer{Code: flotillav1.Code_NO_QUORUM}, &out)
	if len(out.ToSubmit) != commands-1 {
		t.Errorf("got %d requests after the timeout, want %d", len(out.ToSubmit), commands-1)
	}
	add(commands, receivedAt.Add(2*fullTimeout))
	add(commands+1, receivedAt.Add(2*fullTimeout))
	if laterRequests := flush(p); len(laterRequests) > 0 {
		t.Errorf("%d later commands were submitted without waiting", len(laterRequests))
	}
}

func TestWritesOnSeveralShardsMayBeShared(t *testing.T) {
	for _, isWrite := range []bool{true, false} {
		p := newTestPipeline(time.Minute)
		addCrossing(p, isWrite)
		if got := flush(p)[0].Message.Shared; got != isWrite {
			t.Errorf("a request that writes: %t asks for a shared transaction: %t", isWrite, got)
		}
	}
}
