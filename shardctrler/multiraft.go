package shardctrler

import (
	"context"
	"errors"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/multiraft"
	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/planner"
)

// NewStateMachine creates the state machine for this node's replica of the config
// group, for a multiraft.ReplicaSpec. The controller reads from the state machine that was created last.
func (c *Controller) NewStateMachine(r *statestore.Replica) multiraft.StateMachine {
	return hostedMachine{Machine: c.newMachine(), controller: c, replica: r}
}

// hostedMachine is a Machine that also tells the controller if its replica of the config group is damaged.
type hostedMachine struct {
	*Machine
	controller *Controller
	replica    *statestore.Replica
}

// SetDamage implements multiraft.DamageObserver.
func (m hostedMachine) SetDamage(d raft.Damage) {
	m.halted.Store(d == raft.Halted)
	if m.replica.Different() {
		m.controller.maps.distrust()
	}
	m.controller.changed.Fire()
}

// Apply implements multiraft.StateMachine.
func (m *Machine) Apply(b *statestore.Batch, e multiraft.Applied, results []any) error {
	return m.applyEntry(b, e.Index, e.Stamp, e.Commands, results)
}

// Finish implements multiraft.StateMachine. It does nothing, because Apply leaves the batch complete.
func (m *Machine) Finish(*statestore.Batch) {}

// Restored implements multiraft.StateMachine.
func (m *Machine) Restored(r *statestore.Replica) error {
	records := r.NewIter(nil, nil)
	return errors.Join(m.restore(records), records.Close())
}

// Committed implements multiraft.StateMachine.
func (m *Machine) Committed(raft.Index) { m.publish() }

// OverMultiraft adapts a multiraft.Host to the Host interface.
func OverMultiraft(h *multiraft.Host) Host { return multiraftHost{h} }

type multiraftHost struct{ host *multiraft.Host }

// Propose implements ConfigLog. Proposals of the controller are never refused because of
// overload.
func (m multiraftHost) Propose(ctx context.Context, command []byte) (any, error) {
	done := make(chan multiraft.Result, 1)
	m.host.ProposeUrgent(raft.ConfigGroup, command, func(r multiraft.Result) { done <- r })
	select {
	case r := <-done:
		return r.Value, fromMultiraft(r.Err)
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// Barrier implements ConfigLog.
func (m multiraftHost) Barrier(ctx context.Context) error {
	done := make(chan error, 1)
	m.host.ReadIndex(raft.ConfigGroup, multiraft.ReadOptions{Follower: true}, func(_ raft.Index, err error) { done <- err })
	select {
	case err := <-done:
		return fromMultiraft(err)
	case <-ctx.Done():
		return ctx.Err()
	}
}

// Clock implements ConfigLog.
func (m multiraftHost) Clock() int64 { return m.host.GroupClock(raft.ConfigGroup) }

// fromMultiraft translates the errors that guarantee that a proposal had no effect.
func fromMultiraft(err error) error {
	var notLeader *multiraft.NotLeaderError
	switch {
	case errors.As(err, &notLeader):
		return &notLeaderError{Group: notLeader.Group, Leader: notLeader.Leader.Node}
	case errors.Is(err, multiraft.ErrNoGroup):
		return errNoReplica
	}
	return err
}

// Leader implements Groups.
func (m multiraftHost) Leader(g raft.GroupID) (raft.Member, raft.Term, bool) { return m.host.Leader(g) }

// Status implements Groups.
func (m multiraftHost) Status(g raft.GroupID) (GroupStatus, bool) {
	s, ok := m.host.Status(g)
	if !ok {
		return GroupStatus{}, false
	}
	return statusFromMultiraft(s), true
}

// Statuses implements Groups.
func (m multiraftHost) Statuses() []GroupStatus {
	all := m.host.Statuses()
	statuses := make([]GroupStatus, len(all))
	for i, s := range all {
		statuses[i] = statusFromMultiraft(s)
	}
	return statuses
}

// Changes implements Host.
func (m multiraftHost) Changes(all bool) (Changes, bool) {
	changes, ok := m.host.Changes(all)
	c := Changes{Others: changes.Others, Replicas: changes.Running}
	for _, s := range changes.Led {
		if st := statusFromMultiraft(s); st.IsLeader {
			c.Led = append(c.Led, st)
		} else {
			c.Others = append(c.Others, st.Group)
		}
	}
	return c, ok
}

func statusFromMultiraft(s multiraft.GroupStatus) GroupStatus {
	st := GroupStatus{
		Group:      s.Key.Group,
		Self:       s.Key.Replica,
		IsLeader:   s.Role == raft.Leader,
		Leader:     s.Leader,
		Term:       s.Term,
		Membership: s.Membership,
		Unsettled:  s.Unsettled,
		CaughtUp:   s.Applied >= s.Commit && !s.Suspect && !s.Installing && s.Damage != raft.Halted,
		Halted:     s.Damage == raft.Halted,
		Different:  s.Different,
		Last:       s.Last,
		LastTerm:   s.LastTerm,
		Commit:     s.Commit,
		Applied:    s.Applied,
		Suspect:    s.Suspect,
	}
	for _, m := range s.Members {
		if m.Damage != raft.Whole {
			st.Damaged = append(st.Damaged, m.Replica)
		}
	}
	if s.Asleep && !s.HasQuorum {
		// An idle leader does not notice that its followers are gone. It will step down with the next request, so it
		// already counts as a follower here.
		st.IsLeader, st.Leader = false, raft.Member{}
	}
	if st.IsLeader && st.Halted {
		// A halted leader serves nothing, and its state machine cannot describe the group.
		st.IsLeader, st.Leader = false, raft.Member{}
	}
	if !st.IsLeader {
		return st
	}
	st.Lag = make(map[raft.ReplicaID]int64, len(s.Members))
	for _, m := range s.Members {
		// A few entries can hold much data. So the lag of an empty learner stays unknown while it would look caught up.
		// Otherwise it would become a voter before its copy has arrived.
		looksCaughtUp := m.Learner && m.Match == 0 && s.Last <= planner.LearnerLagMax
		if m.MatchKnown && !looksCaughtUp {
			st.Lag[m.Replica] = max(0, int64(s.Last)-int64(m.Match))
		}
		if m.UnderWay > 0 {
			if st.UnderWay == nil {
				st.UnderWay = make(map[raft.ReplicaID]int64, len(s.Members))
			}
			st.UnderWay[m.Replica] = int64(m.UnderWay)
		}
		if m.Suspect {
			st.Cut = append(st.Cut, m.Replica)
		}
	}
	return st
}

// Snapshots implements Host.
func (m multiraftHost) Snapshots() (all []*flotillav1.SnapshotProgress) {
	for _, s := range m.host.Snapshots() {
		all = append(all, &flotillav1.SnapshotProgress{
			Group: uint64(s.For.Group), ReplicaId: uint64(s.For.Replica), ReceivedBytes: s.Received, WrittenBytes: s.Written,
			Queued: s.Queued,
		})
	}
	return all
}

// Transfer implements Groups.
func (m multiraftHost) Transfer(g raft.GroupID, to raft.ReplicaID) error {
	return m.host.Transfer(g, to)
}

// Recover implements Groups.
func (m multiraftHost) Recover(key raft.ReplicaKey, epoch uint64, floor raft.ReplicaID) error {
	return m.host.Recover(key, epoch, floor)
}

// ChangeMembership implements Groups.
func (m multiraftHost) ChangeMembership(g raft.GroupID, epoch uint64, voters, learners []raft.Member, done func(error)) {
	m.host.ChangeMembership(g, epoch, voters, learners, done)
}
