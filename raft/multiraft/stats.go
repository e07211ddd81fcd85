package multiraft

import (
	"sync/atomic"

	"github.com/flotilla-kv/flotilla/raft"
)

// Stats are the host's counters since its start, and some current values.
type Stats struct {
	// Turns counts the loop iterations of all workers.
	Turns uint64
	// Appends counts the calls to the log store's Append. Each turn makes at most one.
	Appends          uint64
	EntriesProposed  uint64
	CommandsProposed uint64
	EntriesApplied   uint64
	// Busy counts the proposals and reads that were refused with ErrBusy.
	Busy uint64
	// LeaderChanges counts the changes of leader that this node's replicas have seen.
	LeaderChanges uint64
	// Campaigns counts the campaigns that the host has started. It excludes those from a core's election timer.
	Campaigns uint64

	// MessagesDropped counts the messages that were dropped, for example because a queue was full or the receiver's
	// node was unknown.
	MessagesDropped uint64
	// MessagesRefused counts the messages that a core has refused.
	MessagesRefused uint64
	// UnknownGroup counts the messages for replicas that are not on this node.
	UnknownGroup uint64

	SnapshotsSent      uint64
	SnapshotsFailed    uint64
	SnapshotsInstalled uint64
	// Flushes counts the flushes of the state store that the host has started.
	Flushes uint64
	// LogCuts counts log compactions.
	LogCuts uint64
	// Standstills counts how often the host has become stuck; see Host.Stuck.
	Standstills uint64
	// UnconfirmedCopies counts the snapshot offers and patch pieces whose records no witness could confirm.
	UnconfirmedCopies uint64

	// Groups is the number of replicas on this node. Awake and Leaders count those that are not asleep, and those that
	// lead.
	Groups  int
	Awake   int
	Leaders int
	// InFlightBytes is the size of the proposals that are admitted but not yet answered.
	InFlightBytes int64
	ReadsWaiting  int64
	// ApplyLag is the number of entries, over all groups, that are committed but not yet applied.
	ApplyLag uint64
}

// counters are the live values of Stats.
type counters struct {
	turns, appends                                          atomic.Uint64
	entriesProposed, commandsProposed, entriesApplied, busy atomic.Uint64
	leaderChanges, campaigns                                atomic.Uint64
	messagesDropped, messagesRefused, unknownGroup          atomic.Uint64
	snapshotsSent, snapshotsFailed, snapshotsInstalled      atomic.Uint64
	flushes, logCuts, standstills, unconfirmedCopies        atomic.Uint64
}

// Stats returns the current values. It waits for the workers, except for stuck ones, so the host's
// callbacks must not call it.
func (h *Host) Stats() Stats {
	s := h.Counters()
	for _, w := range h.workers {
		workerStats, _ := ask(w, w.countGroups)
		s.Groups += workerStats.Groups
		s.Awake += workerStats.Awake
		s.Leaders += workerStats.Leaders
		s.ApplyLag += workerStats.ApplyLag
	}
	return s
}

// countGroups returns the part of Stats that the worker's groups contribute.
func (w *worker) countGroups() (s Stats) {
	s.Groups = len(w.groups)
	s.Awake = len(w.awake)
	for _, r := range w.groups {
		if r.view.Role == raft.Leader {
			s.Leaders++
		}
		if commit, applied := r.core.CommitIndex(), r.apply.appliedIndex(); commit > applied {
			s.ApplyLag += uint64(commit - applied)
		}
	}
	return s
}

// Counters is like Stats, but omits the numbers that only the workers know, such as Groups. It never waits.
func (h *Host) Counters() Stats {
	c := &h.stats
	return Stats{
		Turns: c.turns.Load(), Appends: c.appends.Load(),
		EntriesProposed: c.entriesProposed.Load(), CommandsProposed: c.commandsProposed.Load(),
		EntriesApplied: c.entriesApplied.Load(), Busy: c.busy.Load(),
		LeaderChanges: c.leaderChanges.Load(), Campaigns: c.campaigns.Load(),
		MessagesDropped: c.messagesDropped.Load(), MessagesRefused: c.messagesRefused.Load(), UnknownGroup: c.unknownGroup.Load(),
		SnapshotsSent: c.snapshotsSent.Load(), SnapshotsFailed: c.snapshotsFailed.Load(), SnapshotsInstalled: c.snapshotsInstalled.Load(),
		Flushes: c.flushes.Load(), LogCuts: c.logCuts.Load(), Standstills: c.standstills.Load(),
		InFlightBytes: h.inFlight.Load(), ReadsWaiting: h.reads.Load(), UnconfirmedCopies: c.unconfirmedCopies.Load(),
	}
}
