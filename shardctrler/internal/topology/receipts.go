package topology

import (
	"errors"
	"fmt"
	"strings"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// From feature level 4 on, an order takes effect once, and never after a later order on its subject. Package
// internal/base/orders describes what its sender does.

// receiptsMax is how many receipts are kept. A sender that has missed more orders cannot learn its outcome.
const receiptsMax = 1_024

// Once is an order with the stamp of its sender. Answer: Outcome.
//
// It leaves a receipt even if the order is refused or changes nothing. Otherwise a late copy could take effect after
// its sender was answered.
type Once struct {
	ID    uint64
	After uint64 // the number of the latest receipt that the sender has heard of
	// Subject is what the order concerns. Orders overtake each other only if one subject begins with the other.
	Subject string
	Note    []byte  // for the Outcome
	Order   Command // nil: there is nothing to change
	// Refused says that the leader has refused this attempt. The answer is ErrOrderRefused, unless an earlier attempt
	// has taken effect meanwhile, which may be the very reason for the refusal.
	Refused bool
}

func (Once) tag() byte { return tagOnce }

// Receipt records that an order was decided.
type Receipt struct {
	Number  uint64
	ID      uint64 // 0: the order was refused
	Subject string
	Outcome Outcome
}

// Outcome is the answer to any order. The fields that do not belong to the order are zero.
type Outcome struct {
	Config      shardmap.ConfigNum
	Move        OperationID
	Groups      []raft.GroupID // that were added
	Deleted     uint64         // users
	GroupsFixed bool           // the order has changed the setting groups from auto to fixed
	Note        []byte         // what the leader had found out before it proposed the order
}

// OutcomeOf converts the answer of an order that was not refused.
func OutcomeOf(answer any) Outcome {
	switch a := answer.(type) {
	case Outcome:
		return a
	case Added:
		return Outcome{Config: a.Config, Groups: a.Groups}
	case Left:
		return Outcome{Config: a.Config}
	case Ordered:
		return Outcome{Config: a.Config, Move: a.Move}
	case int:
		return Outcome{Deleted: uint64(a)}
	}
	return Outcome{}
}

// OvertakenError refuses an order because another one on its subject was decided after its sender got its number.
// No copy with that number can take effect any more.
type OvertakenError struct{ Latest uint64 }

func (e *OvertakenError) Error() string {
	return fmt.Sprintf("another order has overtaken this one; the latest has number %d", e.Latest)
}

// ErrOrderForgotten refuses an order whose receipt, if it had one, is gone.
var ErrOrderForgotten = errors.New("the outcome is unknown: the config group no longer knows whether this order has " +
	"taken effect. Check that before you give it again")

// ErrOrderRefused confirms the leader's refusal: no attempt of the order has taken effect, and no copy will.
var ErrOrderRefused = errors.New("the leader has refused the order")

// Overlap reports whether orders on two subjects overtake each other.
func Overlap(a, b string) bool { return strings.HasPrefix(a, b) || strings.HasPrefix(b, a) }

// LastReceipt returns the number of the latest receipt, 0 if there is none.
func (s *State) LastReceipt() uint64 {
	if len(s.Receipts) == 0 {
		return 0
	}
	return s.Receipts[len(s.Receipts)-1].Number
}

// CheckOnce returns the outcome of an order that has taken effect, or why it may not take effect. If it may, both are
// nil.
func (s *State) CheckOnce(c Once) (*Outcome, error) {
	latest := s.LastReceipt()
	if c.After > latest || latest-c.After > uint64(len(s.Receipts)) {
		return nil, ErrOrderForgotten
	}
	var err error
	for _, r := range s.Receipts[len(s.Receipts)-int(latest-c.After):] {
		if r.ID == c.ID && c.ID != 0 {
			return &r.Outcome, nil
		}
		if Overlap(r.Subject, c.Subject) {
			err = &OvertakenError{Latest: latest}
		}
	}
	return nil, err
}

func (d *draft) once(c Once) any {
	switch done, err := d.CheckOnce(c); {
	case err != nil:
		return err
	case done != nil:
		return *done
	}
	var answer any
	auto := d.Policy.AutoGroups
	if c.Refused {
		answer = ErrOrderRefused
	} else if c.Order != nil {
		answer = d.apply(c.Order)
	}
	r := Receipt{Number: d.LastReceipt() + 1, Subject: c.Subject}
	if _, refused := answer.(error); !refused {
		r.ID, r.Outcome = c.ID, OutcomeOf(answer)
		r.Outcome.GroupsFixed, r.Outcome.Note = auto && !d.Policy.AutoGroups, c.Note
		answer = r.Outcome
	}
	put(d, &d.Receipts, r)
	if len(d.Receipts) > receiptsMax {
		removeOldest(d, &d.Receipts)
	}
	return answer
}
