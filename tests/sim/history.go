package sim

import (
	"slices"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/routing"
)

// history records all operations of the clients and their responses.
type history struct {
	lastID int
	ops    []*op
	// lastReads holds the last read of each key.
	lastReads map[string]*op
	// opsSinceHeal counts the operations that started after the faults ended.
	opsSinceHeal int
	// finalReads counts the final reads, which are the last elements of ops.
	finalReads int
	// finalReadAll is the transaction that reads all keys after the faults have ended.
	finalReadAll *op
}

// opsAfterHeal is how many operations the clients start after the faults have ended. The run waits for all of them.
const opsAfterHeal = 30

func (h *history) hasEnoughAfterHeal() bool { return h.opsSinceHeal >= opsAfterHeal }

// new returns an operation with a new ID.
func (h *history) new() *op {
	h.lastID++
	return &op{id: h.lastID}
}

// began records the start of an operation. For a transaction, it also records the
// operations inside.
func (h *history) began(client int, now time.Duration, o *op) {
	for _, part := range o.withParts() {
		part.client = client
		part.begin = now
		part.inTxn = part != o
		h.ops = append(h.ops, part)
	}
}

// ended records the result of an operation or of an outcomeQuery.
func (h *history) ended(now time.Duration, o *op, d routing.Delivery) {
	if o.id < 0 {
		h.recordOutcome(now, -o.id, d)
		return
	}
	switch f := d.Failure; {
	case d.Response.GetUndone():
		o.finish(now, outcomeFailed)
	case f == nil:
		o.finish(now, outcomeOK)
		if o.kind == opTxn {
			o.recordAll(d.Response)
		} else {
			o.record(d.Response.GetResults()[0])
		}
	case f.Possible:
		o.finish(now, outcomeUnknown)
	default:
		o.finish(now, outcomeFailed)
	}
	for _, part := range o.withParts() {
		if part.kind == opGet && part.outcome == outcomeOK {
			if h.lastReads == nil {
				h.lastReads = make(map[string]*op)
			}
			h.lastReads[part.key] = part
		}
	}
}

// hasUnknownWrite reports whether an operation with an unknown outcome tried to
// write the value.
func (h *history) hasUnknownWrite(key, value string) bool {
	return slices.ContainsFunc(h.ops, func(o *op) bool {
		return o.key == key && o.value == value && o.outcome == outcomeUnknown
	})
}

// recordOutcome records the response to an outcomeQuery.
func (h *history) recordOutcome(now time.Duration, id int, d routing.Delivery) {
	if d.Failure != nil {
		return
	}
	for _, o := range h.ops {
		if o.id != id {
			continue
		}
		switch d.Response.GetOutcome() {
		case flotillav1.OutcomeState_APPLIED:
			// A conditional transaction stays unknown, because the response does not
			// say which branch ran.
			if o.kind != opTxn || len(o.compares) == 0 {
				o.finish(now, outcomeApplied)
			}
		case flotillav1.OutcomeState_NOT_APPLIED:
			o.finish(o.end, outcomeFailed)
		}
	}
}
