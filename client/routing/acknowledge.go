package routing

import (
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
)

// unackedMax is how many bytes of answers a shard may have to keep for a client that
// sends it no further write.
const unackedMax = 64 << 10

// acknowledge sends a shard the message that it may forget the answers to a session's writes. The
// next write does that anyway, so a message of its own is sent only if the answers are
// large and no write is in flight.
func (r *Router) acknowledge(now time.Time, n number, results []*flotillav1.Result, ofFrame []byte) {
	of := n.session.shards[n.shard]
	of.unacked += len(ofFrame)
	for _, result := range results {
		of.unacked += len(result.GetValue())
	}
	if of.unacked < unackedMax || len(of.held) > 0 || r.closing {
		return
	}
	ack, ok := n.session.newNumber(n.shard)
	if !ok {
		return
	}
	of.unacked = 0
	w := ack.id()
	c := &Call{
		Request: &flotillav1.Request{
			Shard:   uint64(w.Shard),
			Outcome: &flotillav1.Outcome{ClientId: w.Client, BirthMs: w.BirthMS, Seq: w.Seq, Lowest: w.Seq},
		},
		Deadline: now.Add(closingTimeout),
		kind:     kindOutcome,
		shard:    n.shard,
		number:   ack,
		internal: true,
		ackOnly:  true,
		history:  history{last: causeNone},
	}
	r.timers.set(c, c.Deadline)
	r.start(now, c)
}
