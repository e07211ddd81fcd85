package resp

import (
	"fmt"
	"math/rand/v2"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/redis/resp/internal/pipeline"
	"github.com/flotilla-kv/flotilla/internal/testkit/bubble"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// outageShards is the number of shards in TestNoCommandFailsAfterAnOutage.
const outageShards = 4

// outage is a cluster with slow links, in which some shards are down for a while. A request for such a shard is
// answered when the shard is back, unless it has timed out by then.
type outage struct {
	Backend
	// latency is the time that each request takes.
	latency    time.Duration
	begin, end time.Time
	down       [outageShards]bool
}

func (o *outage) Map() *shardmap.Map { return nil }
func (o *outage) NewLane() Lane      { return opsLane(o.Submit) }

func (o *outage) Submit(q *flotillav1.Request, done func(*flotillav1.Response, error)) {
	now := time.Now()
	startAt := now
	for _, op := range q.Ops {
		if shard := pipeline.Keys(op)[0][0]; o.down[shard] && now.Before(o.end) && now.Add(o.latency).After(o.begin) {
			startAt = o.end
		}
	}
	timeout := time.Duration(q.TimeoutMs) * time.Millisecond
	if duration := startAt.Add(o.latency).Sub(now); duration <= timeout {
		time.AfterFunc(duration, func() { done(&flotillav1.Response{Results: make([]*flotillav1.Result, len(q.Ops))}, nil) })
		return
	}
	time.AfterFunc(timeout, func() { done(&flotillav1.Response{Code: flotillav1.Code_NO_QUORUM}, nil) })
}

// sentCommand is a command of the test's client.
type sentCommand struct {
	sentAt      time.Time
	description string
	// allDown is true if all shards were down, no earlier command was in progress, and no command of the pipeline spans
	// shards.
	allDown bool
}

// TestNoCommandFailsAfterAnOutage sends single commands and pipelines, some while others are in progress. A command
// that is received after the end of an outage must succeed, even if a response takes nearly half of the timeout, unless it
// is ordered and follows a failed write. If all
// shards are down, a whole pipeline must fail within about one timeout.
func TestNoCommandFailsAfterAnOutage(t *testing.T) {
	for seed := range uint64(300) {
		bubble.Test(t, func(t *testing.T) { playOutage(t, seed) })
		if t.Failed() {
			return
		}
	}
}

func playOutage(t *testing.T, seed uint64) {
	const fullTimeout = requestTimeoutDefault
	random := rand.New(rand.NewPCG(seed, 0))
	randomUpTo := func(d time.Duration) time.Duration { return time.Duration(random.Int64N(int64(d))) }
	began := time.Now()
	o := &outage{latency: randomUpTo(fullTimeout/2 - time.Millisecond), begin: began.Add(randomUpTo(3 * time.Second))}
	o.end = o.begin.Add(randomUpTo(15 * time.Second))
	for i := range o.down {
		o.down[i] = seed%3 == 0 || random.IntN(2) == 0
	}
	p := newPipe(o.NewLane(), &cluster{backend: o, clock: machineClock{}}, new(pool), nil, fullTimeout)
	p.replies.recorder.stats = new(stats)
	commands := make(chan sentCommand, 10_000)
	writerDone := make(chan struct{})
	go func() {
		defer close(writerDone)
		var slots []*slot
		var requests []*request
		hasMore := true
		for {
			if slots, requests, hasMore = p.collect(slots, requests); !hasMore {
				return
			}
			p.submit(requests)
			for _, s := range slots {
				c := <-commands
				latency := time.Since(c.sentAt)
				if s.fault != "" && (seed%2 == 1 || s.fault != errEarlierFailed) && c.sentAt.After(o.end) {
					t.Errorf("seed %d: %s was received %v after the outage and failed after %v: %s", seed, c.description, c.sentAt.Sub(o.end), latency, s.fault)
				}
				if c.allDown && s.fault != "" && latency > fullTimeout*9/8+lingerMax {
					t.Errorf("seed %d: %s of a pipeline failed only after %v", seed, c.description, latency)
				}
			}
		}
	}()
	gap := randomUpTo(time.Second) + time.Millisecond
	isIdle := true
	for time.Since(began) < 25*time.Second {
		burst := 1
		if random.IntN(4) == 0 {
			burst = 1 + random.IntN(20)
		}
		p.arrival = pipeline.Arrival{ReadAt: time.Now(), ReceivedAt: time.Now()}
		spansShards := random.IntN(2) == 0
		allDown := isIdle && !spansShards && o.down == [outageShards]bool{true, true, true, true} && p.arrival.ReceivedAt.After(o.begin) && p.arrival.ReceivedAt.Add(fullTimeout).Before(o.end)
		for range burst {
			shard, otherShard := byte(random.IntN(outageShards)), byte(random.IntN(outageShards))
			part := pipeline.Part{Shard: shardmap.ShardID(shard), IsWrite: random.IntN(2) == 0, IsOrdered: seed%2 == 0, Op: newGet([]byte{shard}, false /* noValue */)}
			if otherShard != shard && spansShards && random.IntN(2) == 0 {
				part.OtherShards, part.MoreOps = []shardmap.ShardID{shardmap.ShardID(otherShard)}, []*flotillav1.Op{newGet([]byte{otherShard}, false /* noValue */)}
			}
			commands <- sentCommand{p.arrival.ReceivedAt, fmt.Sprintf("a command on shards %d%v", shard, part.OtherShards), allDown}
			s, _ := p.newSlot(demand{})
			part.Target = pipeline.Target{Slot: s, Reply: &s.reply, Shape: shapeNone}
			p.push(s, &part)
		}
		p.flush()
		time.Sleep(randomUpTo(2 * gap))
		isIdle = random.IntN(4) == 0
		if isIdle {
			p.waitForAnswers()
		}
	}
	p.finish()
	<-writerDone
}
