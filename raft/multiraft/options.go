package multiraft

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"math/rand/v2"
	"runtime"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/tick"
	"github.com/flotilla-kv/flotilla/internal/flow/pace"
	"github.com/flotilla-kv/flotilla/internal/protocol/limits"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/transport"
)

// Options configures a Host. Self, Log, States and Transport are required.
type Options struct {
	Self      raft.NodeID
	Log       Log
	States    States
	Transport Transport
	// Logger defaults to slog.Default.
	Logger *slog.Logger
	// Clock drives ticks and timeouts, and must not run backwards. The default is time.Now.
	Clock func() time.Time
	// Wall returns the time for stamping entries, in Unix milliseconds. It may jump. The default is the wall time of
	// Clock.
	Wall func() int64
	// Rand is for the exclusive use of the host. The default is a randomly seeded source.
	Rand *rand.Rand
	// If Manual is true, the host starts no goroutines, and the caller drives it with RunOnce.
	Manual bool
	// Go starts a function in the background. The host uses it for work that blocks during a snapshot transfer or a
	// repair. Close cancels those functions. By default each gets a goroutine. If Go is nil and Manual is true,
	// snapshots are sent inside RunOnce, and no patches run.
	Go func(func())
	// Peers gives access to the checkpoints of another node; see transport.Transport.CheckpointsOf. If it is nil, replicas
	// cannot be compared, and only snapshots repair them. With Manual, Peers also requires the options Go and Sleep.
	Peers func(raft.NodeID) transport.Checkpoints
	// Sleep pauses a comparison or a repair. It returns the error of ctx if that ends first. The default uses a timer.
	Sleep func(ctx context.Context, d time.Duration) error

	// Workers defaults to the number of CPUs.
	Workers int
	// Appliers defaults to the number of CPUs, but at least 2.
	Appliers int

	// OnLeader is called when a replica here sees a new leader of its group, or loses its leader. A worker calls it, so
	// it must not block, and must not call methods of Host that wait for a worker.
	OnLeader func(LeaderChange)
	// OnRemoved is called when a replica has applied its own removal from the group. It has the same restrictions as
	// OnLeader, and must arrange for another goroutine to call Remove.
	OnRemoved func(raft.ReplicaKey)
	// OnPartners is called when the set of nodes that share a group with this one has changed; see Host.Partners. It
	// has the same restrictions as OnLeader.
	OnPartners func()
	// OnDifference is called at the leader for each comparison that finds a replica Different or Disputed, including
	// those that the host makes for a snapshot. It may block, which delays only that comparison.
	OnDifference func(raft.GroupID, Comparison)
	// OnRepair is called when a damaged replica on this node has been repaired. It has the same restrictions as
	// OnLeader.
	OnRepair func(Repair)
	// Lateness, if set, returns the extra delay that messages may currently have because nodes are short of CPU. It is
	// added to the election and check-quorum timeouts. It must not block.
	Lateness func() time.Duration
	// CampaignsLast, if set, reports whether the replicas of other nodes should stand for election first. It must not block.
	CampaignsLast func() bool
	// VotersWanted, if set, returns how many voters a group should have. The default is 3. It must not block.
	VotersWanted func() int
	// OnFatal is called once with the reason if the host stops by itself. It runs in a goroutine of
	// its own, except with Manual. After raft.ErrConflictsCommitted, the stores must not be used again until an operator
	// has saved them.
	OnFatal func(error)
	// Observe has functions that receive durations. They must not block.
	Observe Observers

	Limits Limits
	Timing Timing

	nodeOptions
}

// nodeOptions are the options with which Flotilla's own nodes schedule their copies. They are no part of the API.
type nodeOptions struct {
	// IsHeld, if set, reports whether the snapshot for a learner must wait. It must not block. A running transfer then
	// sends no data, and later continues where it stopped; holds.go has the limits. With Manual, IsHeld also requires
	// the options Go and Sleep.
	IsHeld func(learner raft.ReplicaKey) bool
	// SnapshotLearners, if set, reports whether a new learner gets a snapshot instead of a long log, except in the config
	// group and from a leader that is damaged or in dispute. Only a snapshot can be held. It is called in every turn of
	// a replica, so it must be cheap and not block.
	SnapshotLearners func() bool
	// PinsTooMuch, if set, reports whether the files that only snapshots keep take too much of the disk. Held snapshots
	// are then given up, and on a nearly full disk also old views of checkpoints. It must not block.
	PinsTooMuch func() bool
	// OnCatchUp, if set, receives the size of the entries that are sent to a learner, after its snapshot or in place of
	// one, until it has caught up. It must not block.
	OnCatchUp func(bytes int)
	// Pacer, if set, makes comparisons and the snapshots for learners pause for clients, unless they serve a repair.
	// Snapshots pause only if IsHeld is set too. It uses the real clock, so a simulation has none.
	Pacer *pace.Pacer
}

// Observers receive durations, for metrics. Each may be nil.
type Observers struct {
	// Commit receives, for each entry, the time from its proposal to its results.
	Commit func(time.Duration)
	// Apply receives the duration of each apply batch.
	Apply func(time.Duration)
	// Turn receives the duration of each iteration of a worker's loop.
	Turn func(time.Duration)
}

// Limits bounds the resources of the host. A zero field selects the default.
type Limits struct {
	// EntryBytes limits the proposals that are combined into one entry. Default 256 KiB.
	EntryBytes int
	// AppendBytes limits the entries in one AppendEntries message. A larger entry is sent alone. Default 256 KiB.
	AppendBytes int
	// CommandBytesMax limits one command. A larger one gets ErrTooLarge. Default 12 MiB.
	CommandBytesMax int
	// GroupBytes limits the unanswered proposals of a group. Further ones get ErrBusy. Default 32 MiB.
	GroupBytes int64
	// NodeBytes limits the unanswered proposals of all groups. Further ones get ErrBusy. Default 256 MiB.
	NodeBytes int64
	// ReadsMax limits the unanswered reads of all groups. Further ones get ErrBusy. Default 100,000.
	ReadsMax int64
	// InboxBytes limits the messages in the inbox of a worker. Further ones are dropped. Default 64 MiB.
	InboxBytes int64
	// LogQueueBytes limits the log writes of all workers that are not yet durable. At the limit, no new entries are
	// appended. Default 32 MiB, half the size of the log store's queue.
	LogQueueBytes int64
	// UnappliedBytes limits the entries in a replica's apply queue. Default 8 MiB.
	UnappliedBytes int
	// ApplyBatchBytes limits the entries that are applied in one batch of the state store. Default 1 MiB.
	ApplyBatchBytes int
	// EffectBytes limits the writes in one batch of the state store, because small entries can cause large writes.
	// Default 64 MiB.
	EffectBytes int
	// CampaignsMax limits the concurrent campaigns of one worker. Default 64.
	CampaignsMax int
	// SnapshotSendsMax limits the snapshots that are sent at the same time. Default 2.
	SnapshotSendsMax int
	// LogKeepBytes limits the log that is retained for all groups together. Default 2 GiB.
	LogKeepBytes int64
	// FollowerKeepBytes is how much log a follower keeps even if no member seems to need it. This is a safety margin,
	// because the follower's information from the leader is slightly out of date. Default 4 MiB.
	FollowerKeepBytes int64
	// HaltedLogBytes limits the log of a replica that has halted because of damage, since that log cannot be compacted.
	// At the limit, the replica accepts no more entries. Default 1 GiB.
	HaltedLogBytes int64
	// CompareBytes is how much each replica reads in one step of a comparison. Default 16 MiB.
	CompareBytes int64
}

func (l Limits) withDefaults() Limits {
	l.EntryBytes = cmp.Or(l.EntryBytes, 256<<10)
	l.AppendBytes = cmp.Or(l.AppendBytes, 256<<10)
	l.CommandBytesMax = cmp.Or(l.CommandBytesMax, limits.EntryBytesMax)
	l.GroupBytes = cmp.Or(l.GroupBytes, 32<<20)
	l.NodeBytes = cmp.Or(l.NodeBytes, 256<<20)
	l.ReadsMax = cmp.Or(l.ReadsMax, 100_000)
	l.InboxBytes = cmp.Or(l.InboxBytes, 64<<20)
	l.LogQueueBytes = cmp.Or(l.LogQueueBytes, 32<<20)
	l.UnappliedBytes = cmp.Or(l.UnappliedBytes, 8<<20)
	l.ApplyBatchBytes = cmp.Or(l.ApplyBatchBytes, 1<<20)
	l.EffectBytes = cmp.Or(l.EffectBytes, 64<<20)
	l.CampaignsMax = cmp.Or(l.CampaignsMax, 64)
	l.SnapshotSendsMax = cmp.Or(l.SnapshotSendsMax, 2)
	l.LogKeepBytes = cmp.Or(l.LogKeepBytes, 2<<30)
	l.FollowerKeepBytes = cmp.Or(l.FollowerKeepBytes, 4<<20)
	l.HaltedLogBytes = cmp.Or(l.HaltedLogBytes, 1<<30)
	l.CompareBytes = cmp.Or(l.CompareBytes, 16<<20)
	return l
}

// Timing holds the intervals and timeouts of the host. A zero field selects the default.
type Timing struct {
	// Tick is the length of one Raft tick. Default 50 ms.
	Tick time.Duration
	// Heartbeat is the heartbeat interval, rounded to ticks. Default 100 ms.
	Heartbeat time.Duration
	// Election is the shortest election timeout. Timeouts are randomized up to twice this value. Default 500 ms.
	Election time.Duration
	// SleepAfter is how long a group must be idle before it falls asleep. Default 1 s.
	SleepAfter time.Duration
	// ProposalTimeout is how long a proposal may wait before it fails with ErrUnknown. Default 10 s.
	ProposalTimeout time.Duration
	// ReadTimeout is how long a read may wait for its read index before it fails with ErrNoQuorum. Default 5 s.
	ReadTimeout time.Duration
	// FlushAfter is about how old the oldest unflushed batch may get before the state store is flushed. Default 10 s.
	FlushAfter time.Duration
	// TrimEvery is how often the size of the log is checked. Default 1 s.
	TrimEvery time.Duration
	// StuckAfter is how long a worker may make no progress before it counts as stuck; see Host.Stuck. Default 5 s.
	StuckAfter time.Duration
}

func (t Timing) withDefaults() Timing {
	t.Tick = cmp.Or(t.Tick, 50*time.Millisecond)
	t.Heartbeat = cmp.Or(t.Heartbeat, 100*time.Millisecond)
	t.Election = cmp.Or(t.Election, 500*time.Millisecond)
	t.SleepAfter = cmp.Or(t.SleepAfter, time.Second)
	t.ProposalTimeout = cmp.Or(t.ProposalTimeout, 10*time.Second)
	t.ReadTimeout = cmp.Or(t.ReadTimeout, 5*time.Second)
	t.FlushAfter = cmp.Or(t.FlushAfter, 10*time.Second)
	t.TrimEvery = cmp.Or(t.TrimEvery, time.Second)
	t.StuckAfter = cmp.Or(t.StuckAfter, 5*time.Second)
	return t
}

// ticks returns d in ticks, rounded, but at least one.
func (t Timing) ticks(d time.Duration) int { return max(1, int((d+t.Tick/2)/t.Tick)) }

func (o Options) withDefaults() (Options, error) {
	if o.Self == 0 || o.Log == nil || o.States == nil || o.Transport == nil {
		return o, errors.New("multiraft: Self, Log, States and Transport are required")
	}
	o.Logger = cmp.Or(o.Logger, slog.Default())
	if o.Clock == nil {
		o.Clock = time.Now
	}
	if o.Go == nil && !o.Manual {
		o.Go = func(f func()) { go f() }
	}
	if o.Sleep == nil {
		o.Sleep = tick.Sleep
	}
	if o.Wall == nil {
		clock := o.Clock
		o.Wall = func() int64 { return clock().UnixMilli() }
	}
	if o.Lateness == nil {
		o.Lateness = func() time.Duration { return 0 }
	}
	if o.Rand == nil {
		o.Rand = rand.New(rand.NewPCG(rand.Uint64(), rand.Uint64()))
	}
	o.Workers = cmp.Or(o.Workers, runtime.NumCPU())
	o.Appliers = cmp.Or(o.Appliers, max(2, runtime.NumCPU()))
	o.Limits = o.Limits.withDefaults()
	o.Timing = o.Timing.withDefaults()
	if o.Timing.Election <= o.Timing.Heartbeat || o.Timing.Heartbeat < o.Timing.Tick {
		return o, errors.New("multiraft: Timing.Election must be longer than Timing.Heartbeat, and Timing.Heartbeat at least as long as Timing.Tick")
	}
	return o, nil
}
