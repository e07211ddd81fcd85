package multiraft

import (
	"cmp"
	"fmt"
	"sync"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/logstore"
	"github.com/flotilla-kv/flotilla/raft/multiraft/internal/repair"
	"github.com/flotilla-kv/flotilla/raft/statestore"
)

// lifecycle records which replicas may start, and whether the host still runs.
type lifecycle struct {
	// mu guards the fields below.
	mu sync.Mutex
	// recorded maps the replicas in the log store to their first membership.
	recorded map[raft.ReplicaKey]raft.Membership
	// claims holds the groups for which a Start or Remove is in progress.
	claims map[raft.GroupID]bool
	// cause is the error that stopped the host, or nil.
	cause  error
	closed bool
}

func newLifecycle() lifecycle {
	return lifecycle{recorded: make(map[raft.ReplicaKey]raft.Membership), claims: make(map[raft.GroupID]bool)}
}

func (l *lifecycle) close() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.closed = true
}

// Recorded lists the replicas in the log store, which have run on this node. After Open the caller
// has to start them again, except those with Record.Lost.
func (h *Host) Recorded() []logstore.Record { return h.opts.Log.Replicas() }

// Start runs a replica, after recording it durably. If the replica already runs, Start does
// nothing. It fails with
//
//   - ErrRunning, if another replica of the group runs here;
//   - logstore.ErrOldReplica, if the replica is not recorded, and the group has already had a replica here with the
//     same or a higher ReplicaID;
//   - logstore.ErrVotesLost, if the votes of the replica are lost.
func (h *Host) Start(spec ReplicaSpec) error {
	key := raft.ReplicaKey{Group: spec.Group, Replica: spec.Replica}
	if err := h.lifecycle.claim(spec.Group); err != nil {
		return err
	}
	defer h.lifecycle.unclaim(spec.Group)
	if r, ok := h.find(spec.Group); ok {
		if r.key == key {
			return nil
		}
		return fmt.Errorf("start replica %d of group %d: %w: replica %d", key.Replica, key.Group, ErrRunning, r.key.Replica)
	}
	r, err := h.prepare(key, spec)
	if err != nil {
		return fmt.Errorf("start replica %d of group %d: %w", key.Replica, key.Group, err)
	}
	if !r.worker.run(func() { r.worker.add(r) }) {
		return ErrStopped
	}
	h.replicas.Store(key.Group, r)
	h.log.Info("replica started", "group", key.Group, "replica", key.Replica, "applied", r.apply.appliedIndex())
	return nil
}

// claim reserves a group for one call to Start or Remove, so that these calls never overlap.
func (l *lifecycle) claim(g raft.GroupID) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	switch {
	case l.closed || l.cause != nil:
		return ErrStopped
	case l.claims[g]:
		return fmt.Errorf("group %d: %w: it is being started or removed", g, ErrRunning)
	}
	l.claims[g] = true
	return nil
}

func (l *lifecycle) unclaim(g raft.GroupID) {
	l.mu.Lock()
	defer l.mu.Unlock()
	delete(l.claims, g)
}

// prepare builds a replica from the two stores.
func (h *Host) prepare(key raft.ReplicaKey, spec ReplicaSpec) (*replica, error) {
	firstMembership, err := h.record(key, spec.First)
	if err != nil {
		return nil, err
	}
	logState, err := h.opts.Log.Load(key)
	if err != nil {
		return nil, err
	}
	state := h.opts.States.Replica(key)
	applied, term, membership, appliedErr := state.Applied()
	switch {
	case appliedErr != nil && !statestore.IsDamage(appliedErr):
		return nil, appliedErr
	case appliedErr != nil:
		// The replica halts at the start of its log and keeps all entries, because it has acknowledged them.
		log := repair.Log{First: logState.First, FirstTerm: logState.FirstTerm, Mark: logState.SnapshotMark}
		applied, term, membership = repair.StartOf(log, firstMembership)
	case applied == 0:
		membership = firstMembership
	}
	r := &replica{key: key, worker: h.workerOf(key.Group), spec: spec, state: state, appliedMembership: membership}
	r.unconfirmed = unconfirmedMark{state: state, group: key.Group, log: h.log}
	r.awakeIndex = -1
	r.log = h.opts.Log.Reader(key)
	r.suspect = logState.Suspect
	r.appliedUnreadable = appliedErr != nil
	_, r.wasMember = membership.Member(key.Replica)
	r.apply.init(applied)
	r.outcomes.applied = applied
	r.core, err = raft.New(raft.Config{
		Group: key.Group, Replica: key.Replica,
		Log: r.log, HardState: logState.HardState,
		Applied: applied, AppliedTerm: term, Membership: membership,
		LogMemberships: logState.Memberships,
		Suspect:        logState.Suspect,
		Rand:           h.rand.intN,
		Options:        h.coreOptions(spec),
	})
	if err != nil {
		return nil, err
	}
	r.candidacy = candidacy{h: h, core: r.core, key: key, preferred: spec.Preferred}
	r.published.Store(&LeaderView{})
	r.learnMembers()
	r.machine = spec.NewStateMachine(state)
	if err := cmp.Or(appliedErr, r.machine.Restored(state)); err == nil {
		r.machine.Committed(applied)
	} else if !r.halt(err) {
		return nil, err
	}
	return r, nil
}

// record durably adds a replica to the log store and returns its first membership. If the replica is already there, it
// returns the stored membership and ignores the one that was passed.
func (h *Host) record(key raft.ReplicaKey, firstMembership raft.Membership) (raft.Membership, error) {
	l := &h.lifecycle
	l.mu.Lock()
	recorded, ok := l.recorded[key]
	l.mu.Unlock()
	if ok {
		return recorded, nil
	}
	if err := h.opts.Log.Create(key, firstMembership); err != nil {
		return raft.Membership{}, err
	}
	l.mu.Lock()
	l.recorded[key] = firstMembership
	l.mu.Unlock()
	return firstMembership, nil
}

func (h *Host) coreOptions(spec ReplicaSpec) raft.Options {
	t := h.opts.Timing
	return raft.Options{
		HeartbeatTicks:    t.ticks(t.Heartbeat),
		ElectionTicks:     t.ticks(t.Election),
		MaxAppendBytes:    h.opts.Limits.AppendBytes,
		MaxUnappliedBytes: h.opts.Limits.UnappliedBytes,
		// The config group does not delay the news of a commit, because every node must learn of it at once. With Lazy,
		// group 1 is an ordinary group; see ReplicaSpec.Lazy.
		LateCommits: spec.Lazy || spec.Group != raft.ConfigGroup,
	}
}

// add adds a new replica to the worker and schedules its campaign.
func (w *worker) add(r *replica) {
	w.groups[r.key.Group] = r
	r.peers.counted = true
	w.h.replacePartners(nil, r.peers.members)
	r.updateDamage()
	r.candidacy.scheduleCampaign(0, startGap)
	w.touch(r)
}

// Remove stops a replica, if it runs, and deletes its log and state. The log store remembers its
// ReplicaID for ever. Its unfinished proposals and reads end with ErrUnknown or ErrStopped.
func (h *Host) Remove(key raft.ReplicaKey) error {
	if err := h.lifecycle.claim(key.Group); err != nil {
		return err
	}
	defer h.lifecycle.unclaim(key.Group)
	if r, ok := h.find(key.Group); ok && r.key == key {
		h.replicas.Delete(key.Group)
		if !r.worker.run(func() { r.worker.drop(r) }) {
			return ErrStopped
		}
		h.snapshotSender.forget(r)
		r.apply.close()
		h.views.dropReplica(key)
	}
	// The log store's record of the replica must be deleted before the state. After a crash in between, the next start
	// then deletes the state that has no record; see reconcileStores. In the other order it would find a log without
	// its state, which looks like a log that has lost entries.
	h.lifecycle.mu.Lock()
	delete(h.lifecycle.recorded, key)
	h.lifecycle.mu.Unlock()
	if err := h.opts.Log.Remove(key); err != nil {
		return fmt.Errorf("remove replica %d of group %d: %w", key.Replica, key.Group, err)
	}
	if err := h.opts.States.Replica(key).Destroy(); err != nil {
		return fmt.Errorf("remove replica %d of group %d: %w", key.Replica, key.Group, err)
	}
	h.log.Info("replica removed", "group", key.Group, "replica", key.Replica)
	return nil
}

// drop removes a replica from the worker.
func (w *worker) drop(r *replica) {
	r.peers.counted = false
	w.h.replacePartners(r.peers.members, nil)
	delete(w.groups, r.key.Group)
	r.close()
	w.noteRemoval(r)
}
