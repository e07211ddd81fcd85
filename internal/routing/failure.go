package routing

import (
	"cmp"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/protocol/refusals"
)

// Reason is why a call failed.
type Reason uint8

// The reasons.
const (
	ReasonDeadline       Reason = iota // the deadline passed
	ReasonCancelled                    // the caller gave up
	ReasonClosed                       // the client was closed
	ReasonInvalid                      // the request is wrong
	ReasonCrossShard                   // the keys are in different shards, and Message says why that is refused
	ReasonSessionExpired               // the session of the write's number has ended
	ReasonInternal                     // the server failed, and a retry would not help

	// reasonStep ends one step of a transaction. The transaction itself continues.
	reasonStep
)

// Failure describes a call that ended without a successful response.
type Failure struct {
	Reason Reason
	// Last is why the last attempt failed.
	Last Cause
	// Message gives details about Last.
	Message string
	// Possible is true if an effect of the call is possible: the call writes, and may have had an effect or may still
	// have one.
	Possible bool
	// Delayed is true if a node has signalled during any attempt that it delays requests. Last alone may not show this
	// overload, because the call can end before the node's "busy" response arrives.
	Delayed bool
	// Quarantined is true if the last attempt was refused because a shard is in quarantine.
	Quarantined bool
	// Write identifies the write. It is zero if the call was never numbered.
	Write    WriteID
	Attempts int

	// refusalTag has the kind of Message.
	refusalTag
}

type refusalTag = refusals.Tag

// detail describes the cause of a failed attempt, for people and for programs.
type detail struct {
	message     string
	kind        refusals.Kind
	quarantined bool
}

func (f *Failure) detail() detail { return detail{f.Message, refusals.OfTag(f), f.Quarantined} }

func (f *Failure) setDetail(d detail) {
	f.Message, f.refusalTag, f.Quarantined = d.message, refusals.NewTag(d.kind), d.quarantined
}

// failure returns the Failure for ending c now. A call in a frame or bundle reports its carrier's attempts.
func (r *Router) failure(c *Call, reason Reason) *Failure {
	carrier := cmp.Or(c.carrier(), c)
	h := carrier.history
	if carrier.txn != nil {
		carrier.txn.addStepHistory(&h)
	}
	f := &Failure{Reason: reason, Last: h.lastCause, Possible: c.mayHaveEffect(), Attempts: h.attempts}
	f.setDetail(h.detail)
	if reason == ReasonDeadline && h.damageMessage != "" && h.lastCause.leadsElsewhere() {
		f.Last = Cause(flotillav1.Code_UNAVAILABLE)
		f.setDetail(detail{message: h.damageMessage, kind: refusals.Damaged})
	}
	f.Delayed = h.delayed || carrier.wasDelayed()
	f.Write = c.writeID()
	return f
}
