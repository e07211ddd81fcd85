package rsm

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/backoff"
	"github.com/flotilla-kv/flotilla/raft"
)

const (
	// Bounds of the backoff between retries. A pause ends early if the replica learns of a leader.
	pauseFirst = 2 * time.Millisecond
	pauseMax   = 250 * time.Millisecond
	// inquireAfter is the number of retries without a leader after which a call checks the founder list with other
	// nodes.
	inquireAfter = 6

	// Bounds of the response timeout at a node without a replica, which does not learn of elections. The timeout grows,
	// so that a slow leader eventually succeeds.
	searchWaitFirst = 2 * time.Second
	searchWaitMax   = 30 * time.Second
)

var errNoLeader = errors.New("no leader is known: a majority of the members must be up and have opened the group")

// retries paces the attempts of one call.
type retries struct {
	ctx        context.Context
	group      *Group
	pauseCount int
}

func (g *Group) retries(ctx context.Context) retries { return retries{ctx: ctx, group: g} }

// checkEnded returns an error if the call must give up. The argument reason is why the last attempt has failed, or nil.
func (r *retries) checkEnded(reason error) error {
	err := cmp.Or(r.group.host.Err(), r.ctx.Err())
	if err == nil || reason == nil {
		return err
	}
	return fmt.Errorf("%w: %v", err, r.group.explain(reason))
}

// pause waits before the next attempt. It returns early if the channel wake is closed. If the replica still knows no
// leader after inquireAfter attempts, pause also starts to compare the founder list with other nodes.
func (r *retries) pause(wake <-chan struct{}) {
	timer := time.NewTimer(backoff.Backoff{First: pauseFirst, Max: pauseMax}.Jittered(r.pauseCount, rand.Uint64()))
	defer timer.Stop()
	r.pauseCount++
	if g := r.group; r.pauseCount > inquireAfter && g.local.Load().leader == 0 {
		g.inquire()
	}
	select {
	case <-timer.C:
	case <-wake:
	case <-r.ctx.Done():
	case <-r.group.host.Done():
	}
}

func (g *Group) request(op operation, body []byte) request {
	return request{op: op, group: g.id, foundersHash: g.founders.hash, body: body}
}

// askLeader repeats a request until the leader has carried it out. After an error, outcomeUnknown reports whether
// an attempt may have had an effect.
func (g *Group) askLeader(ctx context.Context, op operation, body []byte) (a answer, outcomeUnknown bool, err error) {
	var reason error
	timeout := searchWaitFirst
	for retry := g.retries(ctx); ; {
		state := g.local.Load()
		if err := cmp.Or(retry.checkEnded(reason), g.fate().refusal()); err != nil {
			return answer{}, outcomeUnknown, err
		}
		a, maybeArrived := g.tryLeader(ctx, state, timeout, g.request(op, body))
		if maybeArrived {
			outcomeUnknown = true
			timeout = min(2*timeout, searchWaitMax)
		}
		switch a.status {
		case statusOK:
			return a, false, nil
		case statusRefused:
			return answer{}, outcomeUnknown, a.err()
		}
		reason = a.err()
		retry.pause(state.changed)
	}
}

// tryLeader makes one attempt. A member sends the request to its known leader, and waits until that leader responds or
// is replaced. Any other node searches for the leader. The result maybeArrived is true if the request may have arrived
// but its outcome is unknown.
func (g *Group) tryLeader(ctx context.Context, state *localState, timeout time.Duration, r request) (a answer, maybeArrived bool) {
	switch fenceErr := g.checkNotFenced(state.replica); {
	case state.replica == 0 || fenceErr == errExcluded:
		return g.search(ctx, timeout, r)
	case fenceErr != nil:
		return failure(statusRetry, fenceErr), false
	case state.leader == 0:
		return failure(statusRetry, errNoLeader), false
	}
	a = g.call(ctx, state.changed, state.leader, r)
	return a, a.status == statusUnknown
}

// search tries one node after another until one responds as the leader. The timeout applies to each node.
func (g *Group) search(ctx context.Context, timeout time.Duration, r request) (a answer, maybeArrived bool) {
	a = failure(statusRetry, errNoLeader)
	for node := range g.candidates() {
		if ctx.Err() != nil {
			break
		}
		if node == g.host.options.Self || g.host.transport.Silent(node) {
			continue
		}
		switch response := g.callWithin(ctx, timeout, node, r); response.status {
		case statusElsewhere:
		case statusUnknown:
			a = response
			maybeArrived = true
			// Ping the node, so that later searches skip it if it is down.
			g.host.transport.Ask(node)
		default:
			g.lastLeader.Store(uint64(node))
			return response, maybeArrived
		}
	}
	return a, maybeArrived
}

// candidates yields the nodes that may lead the group, the most likely first: the last leader that a search has found,
// the founders, and then all other known nodes.
func (g *Group) candidates() iter.Seq[raft.NodeID] {
	return func(yield func(raft.NodeID) bool) {
		lastLeader := raft.NodeID(g.lastLeader.Load())
		if lastLeader != 0 && !yield(lastLeader) {
			return
		}
		others := slices.DeleteFunc(g.host.peers.nodes(), func(node raft.NodeID) bool {
			return slices.Contains(g.founders.nodes, node)
		})
		for _, node := range slices.Concat(g.founders.nodes, others) {
			if node != lastLeader && !yield(node) {
				return
			}
		}
	}
}

// call sends a request to a node, which may be this one. It stops waiting for the response if the channel abandon is
// closed.
func (g *Group) call(ctx context.Context, abandon <-chan struct{}, node raft.NodeID, r request) answer {
	h := g.host
	answers := make(chan answer, 1)
	var conn *stream
	if node == h.options.Self {
		h.serve(r, func(a answer) { answers <- a })
	} else {
		conn = h.peers.stream(node)
		if conn == nil {
			return failure(statusElsewhere, fmt.Errorf("node %d is not connected", node))
		}
		r.id = conn.send(r, answers)
		if r.id == 0 {
			return failure(statusRetry, fmt.Errorf("the connection to node %d is busy or broken", node))
		}
	}
	select {
	case a := <-answers:
		return a
	case <-abandon:
	case <-ctx.Done():
	case <-h.Done():
	}
	if conn != nil {
		conn.removeWaiter(r.id)
	}
	return failure(statusUnknown, fmt.Errorf("node %d has not answered", node))
}

// callWithin is like call with a timeout.
func (g *Group) callWithin(ctx context.Context, timeout time.Duration, node raft.NodeID, r request) answer {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	return g.call(ctx, nil /* abandon */, node, r)
}
