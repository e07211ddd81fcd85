package shardctrler

import (
	"context"
	"errors"
	"fmt"

	"google.golang.org/grpc"

	"github.com/flotilla-kv/flotilla/internal/protocol/orders"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
)

// Every call that changes the config group for an operator goes through the function sendOrder at the node that gets
// it, and through the method decideOrder at the leader. Package internal/protocol/orders describes the protocol.

// sendOrder attempts an order until it is decided. If the call already has a stamp (the order's ID, and the number of
// the latest receipt that its sender knows), the caller does the retrying, and sendOrder makes a single attempt.
func sendOrder[A any](ctx context.Context, attempt func(context.Context) (A, error)) (A, error) {
	if _, stamped := orders.StampOf(ctx); stamped {
		return attempt(ctx)
	}
	ctx, cancel := withCallTimeout(ctx)
	defer cancel()
	return orders.Send(ctx, orders.New(), attempt)
}

// forwardOrder is like forward, for an order. It also waits briefly until this node's map has the order.
func forwardOrder[Q, A any](ctx context.Context, c *Controller, method clusterMethod[Q, A], r Q,
	local func(context.Context) (A, error)) (A, error) {
	return forwardOrderTo(ctx, c, local, remoteCluster(method, r))
}

// forwardOrderTo is like forwardOrder, for a call of any service.
func forwardOrderTo[A any](ctx context.Context, c *Controller, local func(context.Context) (A, error),
	remote func(context.Context, grpc.ClientConnInterface) (A, error)) (A, error) {
	var revision orderRevision
	answer, err := sendOrder(ctx, func(ctx context.Context) (A, error) {
		return forwardTo(ctx, c, local, func(ctx context.Context, conn grpc.ClientConnInterface) (A, error) {
			return remote(ctx, revision.readFrom(conn))
		})
	})
	if err == nil {
		c.followOrder(ctx, revision.value())
	}
	return answer, err
}

// forwardOrderWithoutWait is like forwardOrder, but does not wait for the map.
func forwardOrderWithoutWait[Q, A any](ctx context.Context, c *Controller, method clusterMethod[Q, A], r Q,
	local func(context.Context) (A, error)) (A, error) {
	return sendOrder(ctx, func(ctx context.Context) (A, error) { return forward(ctx, c, method, r, local) })
}

// order is an operator's request as the leader of the config group sees it.
type order struct {
	// subject names what the order changes. Two orders can overtake each other if one subject begins with the other.
	subject string
	// command builds the command from the latest state, or refuses the request. It returns nil if there is nothing
	// to change.
	command func(*topology.State) (topology.Command, error)
	// note returns data for the response, which is stored with the outcome so that a retry gets it too. It is called
	// after the function command, and may be nil.
	note func() []byte
}

// plainOrder returns an order whose command does not depend on the state.
func plainOrder(subject string, command topology.Command) order {
	return order{subject: subject, command: func(*topology.State) (topology.Command, error) { return command, nil }}
}

// These are the subjects of orders. Orders on users and orders on the layout do not overtake each other, so an
// application that constantly creates users does not delay a drain.
const (
	// subjectUsers covers all users, and whether their rights are enforced.
	subjectUsers = "users/"
	// subjectLayout covers groups, shards, moves, the states of nodes, and the settings.
	subjectLayout = "layout/"
	// subjectNodes covers the addresses of nodes.
	subjectNodes   = "nodes/"
	subjectRestore = "restore/"
)

// subjectOf returns the subject of an order on one part of a parent subject. Names are truncated, so two long names may
// share a subject, which only causes more retries.
func subjectOf(parent, kind string, name any) string {
	return fmt.Sprintf("%s%s %.64v/", parent, kind, name)
}

// decideOrder executes an order unless it has already taken effect. It returns the outcome and a state that includes
// the order. It returns errElsewhere if this node does not lead the config group.
func (c *Controller) decideOrder(ctx context.Context, o order) (topology.Outcome, *topology.State, error) {
	lead, leads := c.currentLeadership()
	if !leads {
		return topology.Outcome{}, nil, errElsewhere
	}
	var overtaken *topology.OvertakenError
	if stamp, _ := orders.StampOf(ctx); stamp.IsNumbered {
		slot := c.orders.join(stamp.ID, o.subject)
		defer func() { c.orders.leave(slot, overtaken != nil) }()
		if err := c.orders.await(ctx, slot); err != nil {
			return topology.Outcome{}, nil, err
		}
	}
	s, err := c.servingState(ctx)
	if err != nil {
		return topology.Outcome{}, nil, err
	}
	outcome, err := c.decideOnce(ctx, s, o)
	if errors.As(err, &overtaken) {
		err = orders.OvertakenError(overtaken.Latest)
	}
	if err == nil {
		// The map source follows the replica in the background. Without this, a status that is requested right after the
		// response could still lack the order.
		c.maps.offer(lead.machine.Map())
	}
	return outcome, lead.machine.State(), err
}

// decideOnce proposes an order together with its stamp, so that the config group stores a receipt for it. If the order
// already has a receipt, it returns the stored outcome. If the stamp has no receipt number yet, the order counts as
// overtaken, which tells its sender the latest number.
func (c *Controller) decideOnce(ctx context.Context, s *topology.State, o order) (topology.Outcome, error) {
	stamp, _ := orders.StampOf(ctx)
	if !stamp.IsNumbered {
		return topology.Outcome{}, &topology.OvertakenError{Latest: s.LastReceipt()}
	}
	once := topology.Once{ID: stamp.ID, After: stamp.After, Subject: o.subject}
	switch outcome, err := s.CheckOnce(once); {
	case err != nil:
		return topology.Outcome{}, err
	case outcome != nil:
		return *outcome, nil
	}
	command, refusal := o.command(s)
	switch {
	case refusal == nil:
		once.Order = withCaller(ctx, command)
		if o.note != nil {
			once.Note = o.note()
		}
	case isFinal(refusal):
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
