package topology

import (
	"errors"
	"fmt"
	"strings"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// From feature level 4 on, an order (an operator's command) takes effect once, and never after a later order on its
// subject. The config group keeps the outcome of each order as a numbered receipt. Package internal/protocol/orders
// describes what the sender of an order does.

// receiptsMax is how many receipts are kept. If more orders are decided between two attempts of an order, its sender
// cannot learn its outcome.
const receiptsMax = 1_024

// Once wraps an order so that it takes effect at most once. The sender stamps the order with an ID and with the number
// of the latest receipt that it knows. The result is an Outcome, or an error if the order is refused.
//
// An order that passes CheckOnce leaves a receipt even if it is then refused or changes nothing. Otherwise a delayed
// duplicate could take effect after the sender has got its response.
type Once struct {
	ID uint64
	// The field After is the number of the latest receipt that the sender knows of.
	After uint64
	// Subject is what the order concerns. An order is refused if another one with an overlapping subject was decided
	// after the receipt number in the field After. Two subjects overlap if one begins with the other.
	Subject string
	// Note is copied into the Outcome.
	Note []byte
	// Order is nil if there is nothing to change.
	Order Command
	// Refused is true if the leader has refused this attempt. The result is then ErrOrderRefused. But if an earlier
	// attempt of the same order has taken effect in the meantime, the result is its outcome, because that attempt may
	// have caused the refusal.
	Refused bool
}

func (Once) tag() byte { return tagOnce }

// Receipt records that an order was decided.
type Receipt struct {
	Number uint64
	// ID is the ID of the order, or 0 if the order was refused.
	ID      uint64
	Subject string
	Outcome Outcome
}

// Outcome is the result of any order. The fields that do not apply to the order are zero.
type Outcome struct {
	Config shardmap.ConfigNum
	Move   OperationID
	// Groups are the groups that were added.
	Groups []raft.GroupID
	// Deleted is the number of users that were deleted.
	Deleted uint64
	// GroupsFixed is true if the order has changed the setting "groups" from auto to fixed.
	GroupsFixed bool
	// Note is opaque data for the response, which the leader has computed before it proposed the order.
	Note []byte
}

// OutcomeOf converts the result of an accepted order to an Outcome.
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

// OvertakenError refuses an order because another one on its subject was decided after the latest receipt that the
// sender knew of. No duplicate with the same stamp can take effect any more. The sender may try again with the receipt
// number in the field Latest.
type OvertakenError struct{ Latest uint64 }

func (e *OvertakenError) Error() string {
	return fmt.Sprintf("another order has overtaken this one; the latest has number %d", e.Latest)
}

// ErrOrderForgotten refuses an order whose receipt, if it had one, is gone.
var ErrOrderForgotten = errors.New("the outcome is unknown: the config group no longer knows whether this order has " +
	"taken effect. Check that before you give it again")

// ErrOrderRefused confirms the leader's refusal: no attempt of the order has taken effect, and no duplicate will.
var ErrOrderRefused = errors.New("the leader has refused the order")

// SubjectsOverlap reports whether one subject begins with the other. Orders on such subjects can overtake each other.
func SubjectsOverlap(a, b string) bool { return strings.HasPrefix(a, b) || strings.HasPrefix(b, a) }

// LastReceipt returns the number of the latest receipt, 0 if there is none.
func (s *State) LastReceipt() uint64 {
	if len(s.Receipts) == 0 {
		return 0
	}
	return s.Receipts[len(s.Receipts)-1].Number
}

// CheckOnce returns the outcome of an order that has already taken effect, or an error if the order must not take
// effect. Both results are nil if the order can proceed.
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
		if SubjectsOverlap(r.Subject, c.Subject) {
			err = &OvertakenError{Latest: latest}
		}
	}
	return nil, err
}

func (d *draft) applyOnce(c Once) any {
	switch outcome, err := d.CheckOnce(c); {
	case err != nil:
		return err
	case outcome != nil:
		return *outcome
	}
	var answer any
	wasAuto := d.Policy.AutoGroups
	if c.Refused {
		answer = ErrOrderRefused
	} else if c.Order != nil {
		answer = d.apply(c.Order)
	}
	r := Receipt{Number: d.LastReceipt() + 1, Subject: c.Subject}
	if _, refused := answer.(error); !refused {
		r.ID, r.Outcome = c.ID, OutcomeOf(answer)
		r.Outcome.GroupsFixed = wasAuto && !d.Policy.AutoGroups
		r.Outcome.Note = c.Note
		answer = r.Outcome
	}
	put(d, &d.Receipts, r)
	if len(d.Receipts) > receiptsMax {
		removeOldest(d, &d.Receipts)
	}
	return answer
}
