package multiraft

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"math/rand/v2"
	"runtime"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/limits"
	"github.com/flotilla-kv/flotilla/internal/base/tick"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/transport"
)

// Options of a Host. Self, Log, States and Transport are required.
type Options struct {
	Self      raft.NodeID
	Log       Log
	States    States
	Transport Transport
	Logger    *slog.Logger     // nil: slog.Default
	Clock     func() time.Time // nil: time.Now. Drives ticks and leases, and must not run backwards
	Wall      func() int64     // nil: the wall part of Clock, unix ms. Stamps entries, and may jump
	Rand      *rand.Rand       // nil: a random seed. Only the host may use it
	Manual    bool             // start no goroutines: the caller drives the host with RunOnce
	// Go runs functions that block during a snapshot transfer or a repair. nil: in a goroutine or, with Manual,
	// in RunOnce itself. The functions return when Close is called.
	Go func(func())
	// Peers gives access to the checkpoints of another node; see transport.Transport.CheckpointsOf. If it is nil, replicas
	// cannot be compared, and only snapshots repair them. With Manual it needs Go and Sleep.
	Peers func(raft.NodeID) transport.Checkpoints
	// Sleep pauses a comparison or a repair. It returns the error of ctx if that ends first. The default uses a timer.
	Sleep func(ctx context.Context, d time.Duration) error

	Workers  int // 0: number of cores
	Appliers int // 0: number of cores, at least 2

	// OnLeader is called when a replica here sees a new leader of its group. A worker calls it, so
	// it must not block, and must not call methods of Host that wait for a worker.
	OnLeader func(LeaderChange)
	// OnRemoved is called when a replica has applied its own removal from the group. The rules are
	// those of OnLeader. The callee must then call Remove from another goroutine.
	OnRemoved func(raft.ReplicaKey)
	// OnPartners is called when Host.Partners has changed. The rules are those of OnLeader.
	OnPartners func()
	// OnDifference is called at the leader for each comparison that finds a replica Different or Disputed, including
	// those that the host makes before a repair. It delays that comparison, and nothing else.
	OnDifference func(raft.GroupID, Comparison)
	// OnRepair is called when a damaged replica on this node has become whole. The rules are those of OnLeader.
	OnRepair func(Repair)
	// Lateness returns by how much messages may be later than usual, because nodes are short of CPU.
	// Replicas wait so much longer before they give up a leader or a quorum. It must not block. nil: 0.
	Lateness func() time.Duration
	// CampaignsLast, if set, reports whether the replicas of other nodes should stand for election first. It must not block.
	CampaignsLast func() bool
	// OnFatal is called once with the reason if the host stops by itself. It runs in a goroutine of
	// its own, except with Manual.
	OnFatal func(error)
	// Observe has functions that receive durations. They must not block.
	Observe Observers

	Limits Limits
	Timing Timing
}

// Observers receive durations, for metrics. Each may be nil.
type Observers struct {
	Commit func(time.Duration) // from the proposal of an entry to its results, once for each entry
	Apply  func(time.Duration) // one batch of the state store
	Turn   func(time.Duration) // one turn of a worker
}

// Limits of the host. A zero field stands for its default.
type Limits struct {
	EntryBytes       int   // proposals combined into one entry. Default 256 KiB
	AppendBytes      int   // entries in one AppendEntries message, unless a single one is larger. Default 256 KiB
	CommandBytesMax  int   // one command. Default 12 MiB; beyond it ErrTooLarge
	GroupBytes       int64 // unanswered proposals of a group. Default 32 MiB; beyond it ErrBusy
	NodeBytes        int64 // unanswered proposals of all groups. Default 256 MiB; beyond it ErrBusy
	ReadsMax         int64 // unanswered reads of all groups. Default 100,000; beyond it ErrBusy
	InboxBytes       int64 // messages in the inbox of a worker. Default 64 MiB; beyond it messages are dropped
	LogQueueBytes    int64 // writes of all workers that are not durable yet. Default 32 MiB, half of what the log store queues; beyond it no new entries
	UnappliedBytes   int   // entries that a core hands out before they are applied. Default 8 MiB
	ApplyBatchBytes  int   // entries in one batch of the state store. Default 1 MiB
	EffectBytes      int   // changes in one batch of the state store, because small entries can cause large changes. Default 64 MiB
	CampaignsMax     int   // campaigns that a worker runs at the same time. Default 64
	SnapshotSendsMax int   // snapshots that are sent at the same time. Default 2
	LogKeepBytes     int64 // log that is kept for all groups. Default 2 GiB
	// FollowerKeepBytes is how much of its flushed log a follower keeps even if no member needs it,
	// because what the leader has told it about that is slightly old. Default 4 MiB.
	FollowerKeepBytes int64
	// HaltedLogBytes limits the log of a replica that damage has halted, which cannot be cut. Beyond it the
	// replica accepts no entries. Default 1 GiB.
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

// Timing of the host. A zero field stands for its default.
type Timing struct {
	Tick            time.Duration // default 50 ms
	Heartbeat       time.Duration // rounded to ticks. Default 100 ms
	Election        time.Duration // the shortest election timeout; the longest is twice that. Default 500 ms
	SleepAfter      time.Duration // a group without work for so long falls asleep. Default 1 s
	ProposalTimeout time.Duration // a proposal that waits longer ends with ErrUnknown. Default 10 s
	ReadTimeout     time.Duration // a read that waits longer ends with ErrNoQuorum. Default 5 s
	FlushAfter      time.Duration // the state store is flushed when its oldest unflushed batch is about so old. Default 10 s
	TrimEvery       time.Duration // how often the size of the log is checked. Default 1 s
	StuckAfter      time.Duration // a worker without progress for so long is stuck; see Host.Stuck. Default 5 s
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
