package multiraft

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/flotilla-kv/flotilla/internal/flow/pace"
	"github.com/flotilla-kv/flotilla/raft"
)

// This file lets the cluster pause (hold) the snapshot for a learner; see Options.IsHeld. A snapshot that has not begun
// stays in the queue. A running one is parked: it stays open and sends only empty chunks, so that it can continue later.
//
// A parked transfer does not count against Limits.SnapshotSendsMax. But it keeps the log that follows the snapshot, and
// all files that the state store had when it began, also those of other groups. So it is given up at the limits below
// and at Options.PinsTooMuch, and begins again when the hold has ended.

const (
	// parkedTimeMax is how long a transfer stays parked.
	parkedTimeMax = 6 * time.Hour
	// parkedLogDivisor limits the logs of all groups with parked transfers to a part of Limits.LogKeepBytes.
	parkedLogDivisor = 2
	// The backlog of a transfer is the log that has gathered while it was parked. No rate limits the entries after a
	// snapshot, because a learner could otherwise never catch up. So a new snapshot takes the place of a backlog that
	// exceeds both backlogBytesFree and the bytes sent so far, divided by backlogDivisor.
	backlogBytesFree = 32 << 20
	backlogDivisor   = 10
	// parkedPause is the time between two empty chunks. They let the transport notice and mend a broken stream.
	parkedPause = 250 * time.Millisecond
)

// errGivenUp is wrapped by each reason for which a transfer to a learner is given up.
var errGivenUp = errors.New("the sender has ended it")

var (
	errLearnerLeft   = fmt.Errorf("%w: the learner or the sender has left the group", errGivenUp)
	errTooManyParked = fmt.Errorf("%w: too many snapshots are held", errGivenUp)
	errParkedTooLong = fmt.Errorf("%w: the snapshot has been held for too long", errGivenUp)
	errParkedLog     = fmt.Errorf("%w: the log that is kept for the held snapshot has no room", errGivenUp)
	errBacklog       = fmt.Errorf("%w: too much has been written while the snapshot was held", errGivenUp)
	errPinnedFiles   = fmt.Errorf("%w: the files that are kept for the held snapshot take too much of the disk", errGivenUp)
)

// learnerTransfer supplies the chunks of a snapshot for a learner.
type learnerTransfer struct {
	sender   *snapshotSender
	request  *sendRequest
	snapshot outgoingSnapshot
	// parkedAt is when the transfer was parked. It is zero while the transfer runs.
	parkedAt time.Time
	// endReason is why the method next has given the transfer up, or nil.
	endReason error
	// sentBytes is the size of the chunks so far.
	sentBytes int64
	pace      transferPace

	// snapshotSender.mu guards the fields below.

	// lacksRoom is true once the trimmer wants the transfer given up.
	lacksRoom bool
	// backlogBytes is how much the group's log has grown in all holds of the transfer.
	backlogBytes int64
	// logBytes is the size of the group's log when it was last measured.
	logBytes int64
}

// snapshotsLearners reports whether the group's new learners get a snapshot instead of a long log. If the leader's state
// may be wrong, it sends no snapshot. A learner that applies the log is then the only way to get another copy.
func (r *replica) snapshotsLearners() bool {
	isOn := r.worker.h.opts.SnapshotLearners
	return isOn != nil && r.key.Group != raft.ConfigGroup && isOn() && !r.repair.offers.IsLeaderUnfit(r.worker.now)
}

// isForVoter reports whether the receiver of a snapshot votes.
func (req *sendRequest) isForVoter() bool {
	voters := req.r.voters.Load()
	return voters != nil && slices.Contains(*voters, req.to.Node)
}

// isHeld reports whether a snapshot must wait. One for a voter never does, whatever an outdated hold says.
func (req *sendRequest) isHeld() bool {
	isHeld := req.r.worker.h.opts.IsHeld
	return isHeld != nil && isHeld(raft.ReplicaKey{Group: req.r.key.Group, Replica: req.to.Replica}) && !req.isForVoter()
}

// next returns the next chunk, which is empty while the snapshot is held.
func (t *learnerTransfer) next() ([]byte, error) {
	if members := t.request.r.members.Load(); members != nil && !slices.Contains(*members, t.request.to) {
		t.endReason = errLearnerLeft
		return nil, t.endReason
	}
	if !t.request.isHeld() {
		t.unpark()
		chunk, err := t.snapshot.next()
		t.sentBytes += int64(len(chunk))
		err = cmp.Or(err, t.pace.spend(t.sender.ctx, len(chunk), t.sentBytes))
		if w := t.snapshot.witnesses; w != nil {
			// A transfer that must hurry cannot wait for witnesses that pause.
			w.mayPause.Store(t.pace.mayPause)
		}
		return chunk, err
	}
	if t.endReason = t.park(); t.endReason != nil {
		return nil, t.endReason
	}
	return nil, t.sender.h.opts.Sleep(t.sender.ctx, parkedPause)
}

// park lets another snapshot run in place of this one. It returns an error if the transfer cannot be kept.
func (t *learnerTransfer) park() error {
	s := t.sender
	if !t.parkedAt.IsZero() {
		return t.checkLimits()
	}
	logBytes := s.h.opts.Log.Sizes()[t.request.r.key]
	s.mu.Lock()
	t.logBytes = logBytes
	hasRoom := len(s.parked) < pace.ParkedSnapshotsMax
	if hasRoom {
		s.parked = append(s.parked, t)
		s.running--
	}
	s.mu.Unlock()
	if !hasRoom {
		return errTooManyParked
	}
	t.parkedAt = s.h.now()
	t.snapshot.Idle()
	s.h.log.Info("snapshot held", "group", t.request.r.key.Group, "to", t.request.to.Replica, "peer", t.request.to.Node)
	s.startDue()
	return nil
}

func (t *learnerTransfer) checkLimits() error {
	if t.sender.h.now().Sub(t.parkedAt) >= parkedTimeMax {
		return errParkedTooLong
	}
	if t.sender.h.pinsTooMuch() {
		return errPinnedFiles
	}
	t.sender.mu.Lock()
	defer t.sender.mu.Unlock()
	if t.lacksRoom {
		return errParkedLog
	}
	if t.backlogBytes > max(backlogBytesFree, t.sentBytes/backlogDivisor) {
		return errBacklog
	}
	return nil
}

// unpark counts the transfer as running again, if it is parked. It does not wait for other snapshots, so more than
// Limits.SnapshotSendsMax may run for a while.
func (t *learnerTransfer) unpark() {
	if t.parkedAt.IsZero() {
		return
	}
	s := t.sender
	t.request.parkedFor += s.h.now().Sub(t.parkedAt)
	t.parkedAt = time.Time{}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.parked = slices.DeleteFunc(s.parked, func(other *learnerTransfer) bool { return other == t })
	s.running++
	t.lacksRoom = false
}

// limitParkedLogs gives up the parked transfers whose logs exceed the budget, those with the largest logs first. If the
// disk is nearly full, it gives up all of them. It also measures their backlogs.
func (s *snapshotSender) limitParkedLogs(sizes map[raft.ReplicaKey]int64, isDiskFull bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	slices.SortStableFunc(s.parked, func(a, b *learnerTransfer) int {
		return cmp.Compare(sizes[a.request.r.key], sizes[b.request.r.key])
	})
	budget := s.h.opts.Limits.LogKeepBytes / parkedLogDivisor
	for _, t := range s.parked {
		size := sizes[t.request.r.key]
		// A log shrinks when the entries before the snapshot are compacted. That does not reduce the backlog.
		t.backlogBytes += max(0, size-t.logBytes)
		t.logBytes = size
		budget -= size
		t.lacksRoom = t.lacksRoom || isDiskFull || budget < 0
	}
}

// noteCatchUp reports to Options.OnCatchUp the size of entries that a learner gets in order to catch up, after its snapshot
// or instead of one. They are recognized by being committed already: an up-to-date learner gets newer ones.
func (r *replica) noteCatchUp(m *raft.Message, node raft.NodeID) {
	onCatchUp := r.worker.h.opts.OnCatchUp
	a, isAppend := m.Body.(*raft.AppendEntries)
	if onCatchUp == nil || !isAppend || len(a.Entries) == 0 || a.Entries[0].Index > a.LeaderCommit {
		return
	}
	if voters := r.voters.Load(); voters != nil && !slices.Contains(*voters, node) {
		onCatchUp(int(entriesBytes(a.Entries)))
	}
}
