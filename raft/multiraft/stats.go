package multiraft

import (
	"sync/atomic"

	"github.com/flotilla-kv/flotilla/raft"
)

// Stats are the host's counters since its start, and some current values.
type Stats struct {
	Turns            uint64 // of all workers
	Appends          uint64 // calls of the log store's Append, at most one for each turn
	EntriesProposed  uint64
	CommandsProposed uint64
	EntriesApplied   uint64
	Busy             uint64 // proposals and reads refused with ErrBusy
	LeaderChanges    uint64 // as seen by the replicas here
	Campaigns        uint64 // started by the host, not by a core's election timer

	MessagesDropped uint64 // because there was no room, or no address
	MessagesRefused uint64 // by a core
	UnknownGroup    uint64 // messages for a replica that is not here

	SnapshotsSent      uint64
	SnapshotsFailed    uint64
	SnapshotsInstalled uint64
	Flushes            uint64 // of the state store, started by the host
	LogCuts            uint64
	Standstills        uint64 // see Host.Stuck
	// UnconfirmedCopies counts offers of snapshots, and pieces of patches, with records that only one replica could read.
	UnconfirmedCopies uint64

	Groups        int
	Awake         int
	Leaders       int
	InFlightBytes int64 // of proposals that are admitted but not answered
	ReadsWaiting  int64
	ApplyLag      uint64 // entries of all groups that are committed but not applied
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
	c := &h.stats
	s := Stats{
		Turns: c.turns.Load(), Appends: c.appends.Load(),
		EntriesProposed: c.entriesProposed.Load(), CommandsProposed: c.commandsProposed.Load(),
		EntriesApplied: c.entriesApplied.Load(), Busy: c.busy.Load(),
		LeaderChanges: c.leaderChanges.Load(), Campaigns: c.campaigns.Load(),
		MessagesDropped: c.messagesDropped.Load(), MessagesRefused: c.messagesRefused.Load(), UnknownGroup: c.unknownGroup.Load(),
		SnapshotsSent: c.snapshotsSent.Load(), SnapshotsFailed: c.snapshotsFailed.Load(), SnapshotsInstalled: c.snapshotsInstalled.Load(),
		Flushes: c.flushes.Load(), LogCuts: c.logCuts.Load(), Standstills: c.standstills.Load(),
		InFlightBytes: h.inFlight.Load(), ReadsWaiting: h.reads.Load(), UnconfirmedCopies: c.unconfirmedCopies.Load(),
	}
	for _, w := range h.workers {
		held, _ := ask(w, w.countGroups)
		s.Groups += held.Groups
		s.Awake += held.Awake
		s.Leaders += held.Leaders
		s.ApplyLag += held.ApplyLag
	}
	return s
}

// countGroups returns the part of Stats that the worker's groups contribute.
func (w *worker) countGroups() (s Stats) {
	s.Groups, s.Awake = len(w.groups), len(w.awake)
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
