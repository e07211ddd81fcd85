package routing

import (
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
)

// unackedMax is how many bytes of responses a shard may have to keep for a client that has stopped writing to it.
const unackedMax = 64 << 10

// acknowledge tells a shard that it may discard the recorded responses to a session's writes. The next write does that
// too, so a separate message is sent only if the responses are large and no write is in flight.
func (r *Router) acknowledge(now time.Time, n number, results []*flotillav1.Result, frameResults []byte) {
	window := n.session.shards[n.shard]
	window.unacked += len(frameResults)
	for _, result := range results {
		window.unacked += len(result.GetValue())
	}
	if window.unacked < unackedMax || len(window.held) > 0 || r.closing {
		return
	}
	ack, ok := n.session.newNumber(n.shard)
	if !ok {
		return
	}
	window.unacked = 0
	w := ack.id()
	c := &Call{
		Request: &flotillav1.Request{
			Shard:   uint64(w.Shard),
			Outcome: &flotillav1.Outcome{ClientId: w.Client, BirthMs: w.BirthMS, Seq: w.Seq, Lowest: w.Seq},
		},
		Deadline:     now.Add(closingTimeout),
		kind:         kindOutcome,
		shard:        n.shard,
		internal:     true,
		numbering:    numbering{number: ack, ackOnly: true},
		callProgress: newProgress(),
	}
	r.timers.set(c, c.Deadline)
	r.start(now, c)
}
