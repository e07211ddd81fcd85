package routing

import (
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
)

// unackedBytesMax is how many bytes of responses a shard may have to keep for a client that has stopped writing to it.
const unackedBytesMax = 64 << 10

// acknowledge tells a shard that it may discard the recorded responses to a session's writes. The next write does that
// too, so a separate message is sent only if the responses are large and no write to the shard is in progress.
func (r *Router) acknowledge(now time.Time, n number, results []*flotillav1.Result, frameResults []byte) {
	window := n.session.shards[n.shard]
	window.unackedBytes += len(frameResults)
	for _, result := range results {
		window.unackedBytes += len(result.GetValue())
	}
	if window.unackedBytes < unackedBytesMax || len(window.held) > 0 || r.closing {
		return
	}
	ack, ok := n.session.newNumber(n.shard)
	if !ok {
		return
	}
	window.unackedBytes = 0
	writeID := ack.id()
	c := &Call{
		Request: &flotillav1.Request{
			Shard:   uint64(writeID.Shard),
			Outcome: &flotillav1.Outcome{ClientId: writeID.Client, BirthMs: writeID.BirthMS, Seq: writeID.Seq, Lowest: writeID.Seq},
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
