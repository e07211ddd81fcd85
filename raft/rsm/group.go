package rsm

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/multiraft"
)

// Group is one Raft group, as this node sees it. It stays valid until the host is closed, whether or
// not the node is a member.
type Group struct {
	host     *Host
	id       raft.GroupID
	founders founders
	apply    ApplyFunc
	slots    slots
	// applied fires when the replica has applied entries.
	applied      event
	passedChecks passedChecks
	health       health

	// local holds this node's replica ID and the leader that the replica knows. It is never nil.
	local atomic.Pointer[localState]
	// lastLeader is the node that the last search for the leader found, or 0.
	lastLeader atomic.Uint64
	// replacing is held while the replica is started or removed.
	replacing sync.Mutex
	// wrongFoundersReplica is a stopped, unused replica that was created with a different founder list. It is guarded by
	// the mutex replacing.
	wrongFoundersReplica raft.ReplicaID
}

// Group opens the group with this id, which must not be 0. Call it once after each Open, at every node
// that uses the group. It does not wait for other nodes.
//
// The group begins with a replica at each of the founders, and works once a majority of them has opened
// it. All nodes must always name the same founders: later changes of the members do not alter this
// list. Any other node has no replica until [Group.AddMember] gives it one. A wrong list can be
// corrected at the next start, unless the group has run with it.
func (h *Host) Group(id raft.GroupID, founders []raft.NodeID, apply ApplyFunc) (*Group, error) {
	if err := h.lifetime.enter(); err != nil {
		return nil, err
	}
	defer h.lifetime.leave()
	g, err := h.openGroup(id, founders, apply)
	if err != nil {
		return nil, fmt.Errorf("rsm: open group %d: %w", id, cmp.Or(h.Err(), err))
	}
	return g, nil
}

func (h *Host) openGroup(id raft.GroupID, nodes []raft.NodeID, apply ApplyFunc) (*Group, error) {
	founders, err := newFounders(nodes)
	switch {
	case err != nil:
		return nil, err
	case id == 0:
		return nil, errors.New("group ids begin at 1")
	case apply == nil:
		return nil, errors.New("the ApplyFunc is nil")
	}
	g := &Group{host: h, id: id, founders: founders, apply: apply, slots: slots{inUse: make(chan struct{}, slotsMax)}}
	if g.hasDeletedID() {
		return nil, ErrDeleted
	}
	g.local.Store(&localState{changed: make(chan struct{})})
	g.replacing.Lock()
	defer g.replacing.Unlock()
	if _, alreadyOpen := h.groups.LoadOrStore(id, g); alreadyOpen {
		return nil, errors.New("it is already open")
	}
	if err := g.resume(); err != nil {
		h.groups.Delete(id)
		return nil, err
	}
	return g, nil
}

func (h *Host) find(id raft.GroupID) (*Group, bool) {
	g, ok := h.groups.Load(id)
	if !ok {
		return nil, false
	}
	return g.(*Group), true
}

// Propose submits a command of up to 8 MiB to the group, and returns its result. It works at any node, member or not.
// It finds the leader and retries until ctx ends. The command takes effect at most once, however often it is retried.
// Calling Propose again submits a new command.
//
// After an error that matches [ErrUnknownOutcome] the command may have taken effect, or may still do
// so. After any other error it has no effect. An error of the ApplyFunc is returned as a [*RejectedError].
func (g *Group) Propose(ctx context.Context, command []byte) (result []byte, err error) {
	if err := checkCommandSize(command); err != nil {
		return nil, err
	}
	return g.propose(ctx, commandVersion, command)
}

func checkCommandSize(command []byte) error {
	if len(command) > commandBytesMax {
		return fmt.Errorf("%w: the command has %d bytes, at most %d", ErrTooLarge, len(command), commandBytesMax)
	}
	return nil
}

// propose proposes a command of the application, or a control command.
func (g *Group) propose(ctx context.Context, version byte, command []byte) (result []byte, err error) {
	ticket := ticket{node: g.host.options.Self, boot: g.host.stores.boot}
	ticket.slot, ticket.number, err = g.slots.take(ctx)
	if err != nil {
		return nil, fmt.Errorf("rsm: group %d: %w: %d other proposals are waiting", g.id, err, slotsMax)
	}
	defer g.slots.release(ticket.slot)
	encoded := encodeCommand(ticket, command)
	encoded[0] = version
	a, outcomeUnknown, err := g.askLeader(ctx, opPropose, encoded)
	switch {
	case err == nil:
		return decodeOutcome(a.body)
	case outcomeUnknown:
		return nil, fmt.Errorf("%w: group %d: %w", ErrUnknownOutcome, g.id, err)
	}
	return nil, fmt.Errorf("rsm: group %d: %w", g.id, err)
}

// Read calls the given function once, with a view of this node's replica, and returns that function's error. The view
// includes all commands that had taken effect when Read was called, at any node. The group keeps applying commands
// meanwhile.
//
// Read needs the leader and a majority, and tries again until ctx ends. It writes nothing to a disk.
// At a node without a replica it returns [ErrNotMember]. If the node's replica has halted, it returns
// [ErrUnknownCommand].
func (g *Group) Read(ctx context.Context, read func(*View) error) error {
	if read == nil {
		return errors.New("rsm: Read needs a function")
	}
	var reason error
	for retry := g.retries(ctx); ; {
		state := g.local.Load()
		if err := retry.checkEnded(reason); err != nil {
			return fmt.Errorf("rsm: read group %d: %w", g.id, err)
		}
		if err := g.checkNotFenced(state.replica); err != nil && err != errUnfinished {
			return fmt.Errorf("read group %d: %w", g.id, err)
		}
		if state.replica == 0 {
			return fmt.Errorf("read group %d: %w", g.id, ErrNotMember)
		}
		if err := g.checkNotHalted(); err != nil {
			return fmt.Errorf("rsm: read group %d: %w", g.id, err)
		}
		index, err := g.readIndex(ctx, state)
		if err == nil {
			var done bool
			done, err = g.readAt(state.replica, index, read)
			if done {
				return err
			}
		}
		reason = err
		retry.pause(state.changed)
	}
}

// readIndex returns an index that the replica has applied, and that covers all entries that were committed before the
// call.
func (g *Group) readIndex(ctx context.Context, state *localState) (raft.Index, error) {
	if err := g.checkMayServe(state); err != nil {
		return 0, err
	}
	if state.leader == 0 {
		return 0, errNoLeader
	}
	var index raft.Index
	done := make(chan error, 1)
	g.host.raft.ReadIndex(g.id, multiraft.ReadOptions{Follower: true}, func(i raft.Index, err error) {
		index = i
		done <- err
	})
	select {
	case err := <-done:
		return index, err
	case <-state.changed:
	case <-ctx.Done():
	case <-g.host.Done():
	}
	return 0, fmt.Errorf("the leader, node %d, has not confirmed the read", state.leader)
}

// readAt calls readFunc with a view of a replica, if the replica has applied the given index. The result done is false
// if the caller should try again.
func (g *Group) readAt(replica raft.ReplicaID, index raft.Index, readFunc func(*View) error) (done bool, err error) {
	h := g.host
	if err := h.lifetime.enter(); err != nil {
		return false, err
	}
	defer h.lifetime.leave()
	storeView, err := h.stores.states.Replica(g.key(replica)).View()
	if err != nil {
		return false, err
	}
	v := &View{get: storeView.Get, newIter: storeView.NewIter}
	defer func() {
		v.get = nil
		err = cmp.Or(v.err, storeView.Close(), err)
	}()
	if applied, err := storeView.Index(); err != nil || applied < index {
		return false, cmp.Or(err, errors.New("the replica was removed"))
	}
	p, err := readPhase(storeView.Get)
	if err := cmp.Or(err, p.refusal()); err != nil {
		return true, fmt.Errorf("read group %d: %w", g.id, err)
	}
	return true, readFunc(v)
}

// Status is what a node knows about a group. It may be out of date.
type Status struct {
	// Leader is the leader's node, or 0 if it is unknown.
	Leader raft.NodeID
	// Members lists the voting nodes in ascending order.
	Members []raft.NodeID
	// Joining lists the nodes that AddMember has begun to add, in ascending order.
	Joining []raft.NodeID
	// Applied is the last log index that this node has applied. Followers lag slightly behind the leader.
	Applied raft.Index

	// Term rises with each election.
	Term raft.Term
	// Committed is how far this node knows the log to be committed.
	Committed raft.Index
	// Unreachable lists the members and joining nodes that do not answer this node's pings, ascending.
	Unreachable []raft.NodeID
	// Behind says how many committed entries each member or joining node lacks. It is nil except at the leader.
	Behind map[raft.NodeID]uint64
}

// Status describes the group without asking other nodes. It is zero if this node has no replica, or if a recovery has
// fenced the replica.
func (g *Group) Status() Status {
	s, ok := g.host.raft.Status(g.id)
	if !ok || g.checkNotFenced(s.Key.Replica) != nil {
		return Status{}
	}
	m := s.Membership
	return Status{
		Leader: s.Leader.Node, Members: nodesOf(m.Voters, m.Outgoing), Joining: nodesOf(m.Learners), Applied: s.Applied,
		Term: s.Term, Committed: s.Commit, Unreachable: unreachableNodes(s), Behind: lagByNode(s),
	}
}
