package resp

import (
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/redis/resp/internal/pipeline"
	"github.com/flotilla-kv/flotilla/internal/testkit/bubble"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// stalledBatches is a cluster that offers a batch after a second, and then takes all the time that it is given.
type stalledBatches struct{ hasOffered bool }

func (b *stalledBatches) Submit(q *flotillav1.Request, done func(*flotillav1.Response, error)) {
	delay := time.Duration(q.TimeoutMs+q.GraceMs) * time.Millisecond
	response := &flotillav1.Response{Code: flotillav1.Code_UNKNOWN}
	if q.TakesBatchOffer {
		b.hasOffered = true
		delay, response = time.Second, &flotillav1.Response{Code: flotillav1.Code_BUSY, OffersBatch: true}
	}
	time.AfterFunc(delay, func() { done(response, nil) })
}

func TestAnOfferDoesNotExtendTheTimeout(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		lane, began := new(stalledBatches), time.Now()
		p := newPipe(opsLane(lane.Submit), &cluster{backend: new(outage), clock: machineClock{}}, new(pool), nil, requestTimeoutDefault)
		p.replies.recorder.stats = new(stats)
		s, _ := p.newSlot(demand{})
		put := &flotillav1.Op{Op: &flotillav1.Op_Put{Put: &flotillav1.Put{Key: []byte("k")}}}
		p.push(s, &pipeline.Part{
			OtherShards: []shardmap.ShardID{1}, IsWrite: true, Op: put, MoreOps: []*flotillav1.Op{put},
			Target: pipeline.Target{Slot: s, Reply: &s.reply, Shape: shapeNone},
		})
		p.flush()
		for slots := []*slot(nil); len(slots) == 0; {
			var requests []*request
			slots, requests, _ = p.collect(nil, nil)
			p.submit(requests)
		}
		if took := time.Since(began); !lane.hasOffered || took != requestTimeoutDefault {
			t.Errorf("the command ended after %v (offer: %t), want %v and an offer", took, lane.hasOffered, requestTimeoutDefault)
		}
	})
}
