package multiraft

import (
	"errors"
	"fmt"

	"github.com/flotilla-kv/flotilla/raft"
)

// Propose commits a command, if the group's leader is on this node. done is called once: from a goroutine of the host,
// or from the caller's if the answer is known at once. done must not block, and command must not be modified until done
// is called. Result.Err is one of the errors of this package. Only with ErrUnknown may the command still take effect.
func (h *Host) Propose(g raft.GroupID, command []byte, done func(Result)) {
	h.propose(g, command, done, true /* checkLimits */)
}

// ProposeUrgent is Propose without admission control: it is never refused with ErrBusy. It is for the few commands that
// must make progress under overload.
func (h *Host) ProposeUrgent(g raft.GroupID, command []byte, done func(Result)) {
	h.propose(g, command, done, false /* checkLimits */)
}

// proposalOverheadBytes is the memory that a proposal takes in addition to its command.
const proposalOverheadBytes = 128

func (h *Host) propose(g raft.GroupID, command []byte, done func(Result), checkLimits bool) {
	r, ok := h.find(g)
	if !ok {
		done(Result{Err: ErrNoGroup})
		return
	}
	if len(command) > h.opts.Limits.CommandBytesMax {
		done(Result{Err: fmt.Errorf("%w: %d bytes, at most %d", ErrTooLarge, len(command), h.opts.Limits.CommandBytesMax)})
		return
	}
	p := proposal{r: r, command: command, done: done}
	if checkLimits {
		p.size = int64(len(command)) + proposalOverheadBytes
		if !h.admit(r, p.size) {
			h.stats.busy.Add(1)
			done(Result{Err: ErrBusy})
			return
		}
	}
	if !r.worker.inbox.propose(p) {
		h.answer(p, Result{Err: ErrStopped})
	}
}

// admit charges size against the limits of the group and the node, and returns false if that would exceed one of them.
// A proposal may exceed a limit if no other proposal is charged against it.
func (h *Host) admit(r *replica, size int64) bool {
	if groupBytes := r.inFlight.Add(size); groupBytes > h.opts.Limits.GroupBytes && groupBytes > size {
		r.inFlight.Add(-size)
		return false
	}
	if nodeBytes := h.inFlight.Add(size); nodeBytes > h.opts.Limits.NodeBytes && nodeBytes > size {
		h.inFlight.Add(-size)
		r.inFlight.Add(-size)
		return false
	}
	return true
}

// propose combines the queued proposals into log entries. Each entry gets a timestamp that is derived from the voters'
// clocks. Proposals stay queued while too few of those clocks are known, while the disk is too far behind, and while the
// Raft core transfers its leadership or has too many uncommitted entries. Admission control limits how many can wait.
func (r *replica) propose() {
	for len(r.queuedProposals) > 0 {
		if role := r.core.Role(); role != raft.Leader {
			if !r.awaitsSuccessor() {
				r.refuseQueued(r.notLeader())
			}
			return
		}
		if r.worker.logQueueFull() {
			return
		}
		r.learnMembers()
		stamp, known := r.worker.h.groupClock(*r.voters.Load())
		if !known {
			// Keep the group awake, so that each tick retries the proposals.
			r.core.Wake()
			return
		}
		n := nextEntryCount(r.queuedProposals, r.worker.h.opts.Limits.EntryBytes)
		proposals := r.withPreface(stamp, r.queuedProposals[:n:n])
		index, term, err := r.core.Propose(encodeCommands(stamp, proposals))
		switch {
		case err == nil:
			r.dequeue(n)
			r.awaitEntry(index, term, proposals)
		case errors.Is(err, raft.ErrUncommittedFull), errors.Is(err, raft.ErrTransferring):
			return
		case errors.Is(err, raft.ErrNotLeader):
			r.refuseQueued(r.notLeader())
			return
		default:
			r.refuseQueued(err)
			return
		}
	}
}

// nextEntryCount returns how many queued proposals fit in the next entry.
func nextEntryCount(queued []proposal, bytesMax int) int {
	bytes, n := 0, 0
	for n < len(queued) {
		bytes += len(queued[n].command) + commandOverhead
		if n > 0 && bytes > bytesMax {
			break
		}
		n++
	}
	return n
}

// withPreface returns the proposals of an entry, after the preface of the state machine if it has one.
func (r *replica) withPreface(stamp int64, proposals []proposal) []proposal {
	if m, ok := r.machine.(Prefacer); ok {
		if command := m.Preface(stamp); command != nil {
			return append([]proposal{{r: r, command: command, done: func(Result) {}}}, proposals...)
		}
	}
	return proposals
}

func (r *replica) dequeue(n int) {
	r.queuedProposals = r.queuedProposals[n:]
	if len(r.queuedProposals) == 0 {
		r.queuedProposals = nil
	}
}

// awaitEntry makes proposals wait for the entry with this index and term.
func (r *replica) awaitEntry(index raft.Index, term raft.Term, proposals []proposal) {
	for i := range proposals {
		// The entry holds a copy of the command.
		proposals[i].command = nil
	}
	r.outcomes.add(index, term, proposals, r.worker.now)
	r.worker.h.stats.entriesProposed.Add(1)
	r.worker.h.stats.commandsProposed.Add(uint64(len(proposals)))
}

// refuseQueued answers all queued proposals with err. None of them is in the log.
func (r *replica) refuseQueued(err error) {
	queued := r.queuedProposals
	r.queuedProposals = nil
	for i := range queued {
		r.worker.h.answer(queued[i], Result{Err: err})
	}
}

// logQueueFull reports whether the disk is too far behind for new entries.
func (w *worker) logQueueFull() bool {
	return w.unsynced > w.h.opts.Limits.LogQueueBytes/int64(len(w.h.workers))
}
