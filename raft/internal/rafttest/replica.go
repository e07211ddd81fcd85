package rafttest

import (
	"fmt"

	"github.com/flotilla-kv/flotilla/raft"
)

// Replica is one core with its disk and state machine, driven by hand. Core is
// nil while the replica is down.
type Replica struct {
	Member  raft.Member
	Core    *raft.Raft
	Disk    *Disk
	Machine *Machine
	// Suspect survives restarts, as it does in the real log store. It is true from a loss of log entries until the core
	// reports that the log is repaired.
	Suspect bool
	// Owed is the group's commit index at the time when this replica's log last lost entries. The replica must stay
	// suspect until its log has reached that index again.
	Owed raft.Index

	// These fields accumulate the output of Ready until the test takes it.
	Outbox    []raft.Message
	Reads     []raft.ReadState
	Snapshots []raft.Member
	toApply   []raft.Entry

	view    logView
	options raft.Options
	checker *Checker
}

// Group is the id of the group that all replicas in this package belong to.
const Group raft.GroupID = 7

// NewReplica returns a replica that is not running and has an empty disk.
func NewReplica(m raft.Member, initial raft.Membership, c *Checker) *Replica {
	return &Replica{Member: m, Disk: newDisk(initial, c.chainOf), checker: c}
}

// Start starts the replica from its disk.
func (r *Replica) Start(options raft.Options, random func(int) int) error {
	r.Machine = r.Disk.Flushed.copy()
	core, err := raft.New(raft.Config{
		Group: Group, Replica: r.Member.Replica,
		Log: r.Disk, HardState: r.Disk.Hard,
		Applied: r.Machine.Applied, AppliedTerm: r.Machine.Term, Membership: r.Machine.Membership,
		LogMemberships: r.Disk.memberships(),
		Suspect:        r.Suspect, Rand: random, Options: options,
	})
	if err != nil {
		return err
	}
	r.Core = core
	r.options = options
	r.view.open(r.Disk)
	return nil
}

// Crash stops the replica. The argument keep is the number of unsynced writes,
// oldest first, that survive. The others are lost.
func (r *Replica) Crash(keep int) {
	r.Core, r.Machine = nil, nil
	r.Outbox = nil
	r.Reads = nil
	r.Snapshots = nil
	r.toApply = nil
	r.Disk.Crash(keep)
	r.checker.forgetObservation(r)
}

// Up reports whether the replica is running.
func (r *Replica) Up() bool { return r.Core != nil }

// Unsynced returns the number of writes that wait for a sync.
func (r *Replica) Unsynced() int { return len(r.Disk.unsynced) }

// Unapplied returns the number of entries that wait to be applied.
func (r *Replica) Unapplied() int { return len(r.toApply) }

// Turn processes everything that the core has ready, and checks all properties.
func (r *Replica) Turn() error {
	for r.Core.HasReady() {
		rd := r.Core.Ready()
		if rd.Write.Seq != 0 {
			r.Disk.unsynced = append(r.Disk.unsynced, rd.Write)
			if err := r.checker.checkWrite(r, &rd.Write); err != nil {
				return err
			}
		}
		for i := range rd.Messages {
			if err := r.checker.checkSentMessage(r, &rd.Messages[i]); err != nil {
				return err
			}
		}
		for i := range rd.Committed {
			if err := r.checker.checkHandedOut(r, &rd.Committed[i]); err != nil {
				return err
			}
		}
		r.Outbox = append(r.Outbox, rd.Messages...)
		r.Reads = append(r.Reads, rd.ReadStates...)
		r.Snapshots = append(r.Snapshots, rd.Snapshots...)
		r.toApply = append(r.toApply, rd.Committed...)
	}
	if r.Suspect && !r.Core.Suspect() {
		if err := r.checker.rules.checkRepaired(r); err != nil {
			return err
		}
	}
	r.Suspect = r.Core.Suspect()
	return r.checker.checkAfterStep(r)
}

// Persist syncs the oldest n writes and reports them to the core.
func (r *Replica) Persist(n int) error {
	if n == 0 {
		return nil
	}
	r.Core.Persisted(r.Disk.Sync(n))
	return r.Turn()
}

// Apply applies the next n entries and reports them to the core.
func (r *Replica) Apply(n int) ([]raft.Entry, error) {
	entries := r.toApply[:n]
	r.toApply = r.toApply[n:]
	for i := range entries {
		if err := r.Machine.apply(&entries[i]); err != nil {
			return nil, fmt.Errorf("replica %d: %w", r.Member.Replica, err)
		}
		if err := r.checker.checkApplied(r); err != nil {
			return nil, err
		}
	}
	r.Core.Applied(r.Machine.Applied)
	return entries, r.Turn()
}

// Flush makes the current state of the state machine durable.
func (r *Replica) Flush() { r.Disk.Flushed = r.Machine.copy() }

// Install installs a snapshot durably and then reports it to the core. If crash is true, the replica crashes between
// these two steps. A snapshot that the core does not want is dropped.
func (r *Replica) Install(m raft.Message, snapshot *Machine, crash bool) error {
	if !r.Core.WantsSnapshot(m.From, m.Term, snapshot.Applied) {
		return nil
	}
	r.Machine = snapshot.copy()
	r.Flush()
	r.toApply = nil
	if crash {
		r.Crash(0 /* keep */)
		return nil
	}
	if err := r.Core.Step(m); err != nil {
		return err
	}
	return r.Turn()
}

// Stream returns what a leader streams to the given follower: a snapshot of
// the applied state, and the InstallSnapshot message that describes it.
func (r *Replica) Stream(to raft.ReplicaID) (*Machine, raft.Message) {
	snapshot := r.Machine.copy()
	return snapshot, raft.Message{
		Group: Group, From: r.Member.Replica, To: to, Term: r.Core.Term(),
		Body: &raft.InstallSnapshot{Snapshot: snapshot.mark()},
	}
}
