package shardctrler

import (
	"context"
	"errors"
	"fmt"

	"github.com/flotilla-kv/flotilla/internal/base/orders"
	"github.com/flotilla-kv/flotilla/internal/base/protocol"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
)

// Every call that changes the config group for an operator goes through send at the node that gets it, and through
// decide at the leader. Package internal/base/orders describes the protocol.

// send makes the attempts of an order. If the call has a stamp, its caller does that, and this is one attempt.
func send[A any](ctx context.Context, attempt func(context.Context) (A, error)) (A, error) {
	if _, stamped := orders.Of(ctx); stamped {
		return attempt(ctx)
	}
	ctx, cancel := withCallTimeout(ctx)
	defer cancel()
	return orders.Send(ctx, orders.New(), attempt)
}

// forwardOrder is forward for an order.
func forwardOrder[Q, A any](ctx context.Context, c *Controller, method clusterMethod[Q, A], r Q,
	local func(context.Context) (A, error)) (A, error) {
	return send(ctx, func(ctx context.Context) (A, error) { return forward(ctx, c, method, r, local) })
}

// order is a request as the leader sees it.
type order struct {
	subject string // see topology.Once
	// command makes the command from the latest state, or refuses the request. nil: there is nothing to change.
	command func(*topology.State) (topology.Command, error)
	// note is called after command, for topology.Outcome.Note. It may be nil.
	note func() []byte
}

// plainOrder returns an order whose command does not depend on the state.
func plainOrder(subject string, command topology.Command) order {
	return order{subject: subject, command: func(*topology.State) (topology.Command, error) { return command, nil }}
}

// The subjects of orders. Those of users and those of the layout do not overtake each other, so a program that creates
// users all the time does not hold up a drain.
const (
	subjectUsers   = "users/"  // all of them, and whether their rights are enforced
	subjectLayout  = "layout/" // groups, shards, moves, the states of nodes, and the settings
	subjectNodes   = "nodes/"  // their addresses
	subjectRestore = "restore/"
)

// subjectOf returns the subject of an order on one part of a wider subject. Long names may share one, which only costs
// attempts.
func subjectOf(wider, kind string, name any) string {
	return fmt.Sprintf("%s%s %.64v/", wider, kind, name)
}

// decide carries out an order unless it has taken effect already, and returns its outcome and a state that has it. It
// returns errElsewhere if this node does not lead the config group.
func (c *Controller) decide(ctx context.Context, o order) (topology.Outcome, *topology.State, error) {
	at, leads := c.leads()
	if !leads {
		return topology.Outcome{}, nil, errElsewhere
	}
	var overtaken *topology.OvertakenError
	if stamp, _ := orders.Of(ctx); stamp.Numbered {
		place := c.orders.join(stamp.ID, o.subject)
		defer func() { c.orders.leave(place, overtaken != nil) }()
		if err := c.orders.await(ctx, place); err != nil {
			return topology.Outcome{}, nil, err
		}
	}
	s, err := c.current(ctx)
	if err != nil {
		return topology.Outcome{}, nil, err
	}
	carryOut := c.decideOnce
	if !s.Has(protocol.Level4) {
		carryOut = c.decideAnyway
	}
	outcome, err := carryOut(ctx, s, o)
	if errors.As(err, &overtaken) {
		err = orders.Overtaken(overtaken.Latest)
	}
	return outcome, at.machine.State(), err
}

func (c *Controller) decideOnce(ctx context.Context, s *topology.State, o order) (topology.Outcome, error) {
	stamp, _ := orders.Of(ctx)
	if !stamp.Numbered {
		return topology.Outcome{}, &topology.OvertakenError{Latest: s.LastReceipt()}
	}
	once := topology.Once{ID: stamp.ID, After: stamp.After, Subject: o.subject}
	switch done, err := s.CheckOnce(once); {
	case err != nil:
		return topology.Outcome{}, err
	case done != nil:
		return *done, nil
	}
	command, refusal := o.command(s)
	switch {
	case refusal == nil:
		once.Order, once.Note = signed(ctx, s, command), o.noted()
	case final(refusal):
		once.Refused = true
	default:
		return topology.Outcome{}, refusal
	}
	answer, err := c.propose(ctx, once)
	if errors.Is(err, topology.ErrOrderRefused) {
		err = refusal
	}
	return topology.OutcomeOf(answer), err
}

// decideAnyway is decideOnce below feature level 4, where the config group has no receipts.
func (c *Controller) decideAnyway(ctx context.Context, s *topology.State, o order) (topology.Outcome, error) {
	for {
		command, err := o.command(s)
		var answer any
		if err == nil && command != nil {
			answer, err = c.propose(ctx, command)
		}
		if !errors.Is(err, topology.ErrUserChanged) {
			outcome := topology.OutcomeOf(answer)
			outcome.Note = o.noted()
			return outcome, err
		}
		if s, err = c.current(ctx); err != nil {
			return topology.Outcome{}, err
		}
	}
}

func (o order) noted() []byte {
	if o.note == nil {
		return nil
	}
	return o.note()
}
