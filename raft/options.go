package raft

import "fmt"

// Options are the timings and limits of a group. All replicas of a group should
// use the same values. Pre-vote and check-quorum are always on.
type Options struct {
	// HeartbeatTicks is the interval of heartbeats, which a leader sends when it
	// has nothing else to send. Default 1.
	HeartbeatTicks int
	// ElectionTicks is the shortest election timeout. Each timeout is drawn from
	// [ElectionTicks, 2*ElectionTicks), and from a wider range after failed
	// campaigns. It must be at least three times HeartbeatTicks. Default 5.
	ElectionTicks int
	// QuorumTicks is how often a leader checks that it has heard from a quorum; it
	// steps down if it has not. The default, and the minimum, is ElectionTicks.
	// Choose a higher value if a follower's reply may take longer than
	// ElectionTicks.
	QuorumTicks int

	// MaxAppendBytes limits the entries of one AppendEntries. A single larger
	// entry is sent alone. Default 256 KiB.
	MaxAppendBytes int
	// MaxInflightMessages and MaxInflightBytes limit what is sent to one follower
	// and not yet acknowledged. At the limit the leader sends it no more entries.
	// Defaults 64 and 4 MiB.
	MaxInflightMessages int
	MaxInflightBytes    int

	// MaxUncommittedBytes limits what the leader has accepted and not yet
	// applied. At the limit Propose returns ErrUncommittedFull. One proposal of
	// any size is accepted if nothing else is waiting. Default 16 MiB.
	MaxUncommittedBytes int
	// MaxApplyBytes limits Ready.Committed. A single larger entry is handed out
	// alone. Default 1 MiB.
	MaxApplyBytes int
	// MaxUnappliedBytes limits what was handed out in Ready.Committed and not yet
	// reported with Applied. The last entry may exceed it. Default 8 MiB.
	MaxUnappliedBytes int
	// MaxPendingReads limits the reads that wait for an answer. At the limit
	// ReadIndex returns ErrReadsFull. Default 10,000.
	MaxPendingReads int

	// LateCommits saves messages by not announcing a new commitIndex at once. A follower learns it with the next
	// entries, at the next tick, or when it forwards a read, and so applies entries a little later.
	LateCommits bool
}

// withDefaults replaces zero values with the defaults.
func (o Options) withDefaults() Options {
	for _, d := range []struct {
		field *int
		value int
	}{
		{&o.HeartbeatTicks, 1},
		{&o.ElectionTicks, 5},
		{&o.MaxAppendBytes, 256 << 10},
		{&o.MaxInflightMessages, 64},
		{&o.MaxInflightBytes, 4 << 20},
		{&o.MaxUncommittedBytes, 16 << 20},
		{&o.MaxApplyBytes, 1 << 20},
		{&o.MaxUnappliedBytes, 8 << 20},
		{&o.MaxPendingReads, 10_000},
	} {
		if *d.field == 0 {
			*d.field = d.value
		}
	}
	if o.QuorumTicks == 0 {
		o.QuorumTicks = o.ElectionTicks
	}
	return o
}

// validate refuses options that contradict each other.
func (o Options) validate() error {
	for _, f := range []struct {
		name  string
		value int
	}{
		{"HeartbeatTicks", o.HeartbeatTicks},
		{"MaxAppendBytes", o.MaxAppendBytes},
		{"MaxInflightMessages", o.MaxInflightMessages},
		{"MaxInflightBytes", o.MaxInflightBytes},
		{"MaxUncommittedBytes", o.MaxUncommittedBytes},
		{"MaxApplyBytes", o.MaxApplyBytes},
		{"MaxUnappliedBytes", o.MaxUnappliedBytes},
		{"MaxPendingReads", o.MaxPendingReads},
	} {
		if f.value <= 0 {
			return fmt.Errorf("raft: option %s is %d, must be positive", f.name, f.value)
		}
	}
	if o.ElectionTicks < 3*o.HeartbeatTicks {
		return fmt.Errorf("raft: option ElectionTicks is %d, must be at least three times HeartbeatTicks (%d): a lost heartbeat is not a dead leader",
			o.ElectionTicks, o.HeartbeatTicks)
	}
	if o.QuorumTicks < o.ElectionTicks {
		return fmt.Errorf("raft: option QuorumTicks is %d, must be at least ElectionTicks (%d)", o.QuorumTicks, o.ElectionTicks)
	}
	return nil
}
