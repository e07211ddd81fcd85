package multiraft

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"sync"
	"time"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/raft/transport"
)

// sendPause is the pause before a failed snapshot is sent again.
const sendPause = time.Second

// damagedSendPause replaces sendPause at a damaged replica, whose next attempt will probably fail at the same block.
const damagedSendPause = 10 * time.Second

// send is a snapshot for a follower.
type send struct {
	r         *replica
	to        raft.Member
	notBefore time.Time
	began     time.Time // the last attempt
	failed    bool      // the last attempt, and not because the receiver was busy
	// repairs is true if the follower is damaged, and otherwise needs no snapshot.
	repairs bool
}

// sends streams snapshots to followers, at most max at a time. It has at most one send for each
// follower of a replica. A send ends when the snapshot is installed or refused, or when the replica
// no longer leads. A send to a dead node waits without costing anything.
type sends struct {
	h      *Host
	max    int
	ctx    context.Context
	cancel context.CancelFunc
	wait   sync.WaitGroup

	mu      sync.Mutex // guards all below
	waiting []send
	running int
	marks   map[raft.ReplicaKey]sendMarks // of all sends that wait or run
	closed  bool
	// comparing has the sends whose leaders are in mayOverwrite.
	comparing []send
}

// sendMarks are the indexes of a replica's snapshots, by follower. The log after them is kept. 0:
// not begun.
type sendMarks map[raft.ReplicaID]raft.Index

func newSends(h *Host) *sends {
	s := &sends{h: h, max: h.opts.Limits.SnapshotSendsMax, marks: make(map[raft.ReplicaKey]sendMarks)}
	s.ctx, s.cancel = context.WithCancel(context.Background())
	return s
}

// enqueue adds a snapshot that a core has asked for.
func (s *sends) enqueue(r *replica, to raft.Member, repairs bool) {
	s.mu.Lock()
	if _, known := s.marks[r.key][to.Replica]; !known {
		s.setMark(r.key, to.Replica, 0)
		w := r.repair.witnessed[to.Replica]
		s.waiting = append(s.waiting, send{r: r, to: to, repairs: repairs, notBefore: w.nextOffer(), failed: w.blocked()})
	}
	s.mu.Unlock()
	// If the node is dead, its return starts the send. Until then thousands of groups may ask for
	// one.
	if s.h.alive(to.Node) {
		s.startDue()
	}
}

// needsSnapshot reports whether the log no longer has a follower's next entry. Only the worker may call it.
func (r *replica) needsSnapshot(m raft.Member) bool {
	return slices.ContainsFunc(r.core.Status().Progress, func(p raft.ProgressStatus) bool {
		return p.Member == m && p.State == raft.Snapshot
	})
}

// setMark records the index of a snapshot. The caller holds mu.
func (s *sends) setMark(of raft.ReplicaKey, to raft.ReplicaID, index raft.Index) {
	if s.marks[of] == nil {
		s.marks[of] = make(sendMarks)
	}
	s.marks[of][to] = index
}

// startDue starts goroutines for the sends that can begin.
func (s *sends) startDue() {
	if s.h.opts.Go == nil {
		return
	}
	now := s.h.now()
	s.mu.Lock()
	defer s.mu.Unlock()
	for i := range s.waiting {
		if s.running == s.max || s.closed {
			return
		}
		if s.canBegin(&s.waiting[i], now) {
			s.running++
			s.wait.Add(1)
			s.h.opts.Go(s.loop)
		}
	}
}

// canBegin reports whether a send is due and its receiver is alive.
func (s *sends) canBegin(next *send, now time.Time) bool {
	return !now.Before(next.notBefore) && s.h.alive(next.to.Node)
}

// loop streams snapshots until no send can begin.
func (s *sends) loop() {
	defer s.wait.Done()
	for s.sendNext() {
	}
	s.mu.Lock()
	s.running--
	s.mu.Unlock()
}

// runManual streams the snapshots that can begin, for a host without goroutines.
func (s *sends) runManual() {
	if s.h.opts.Go != nil {
		s.startDue()
		return
	}
	for s.sendNext() {
	}
}

// sendNext streams the snapshot that has waited longest, among those that can begin. It returns false if
// there is none.
func (s *sends) sendNext() bool {
	next, ok := s.nextDue()
	if !ok {
		return false
	}
	if next.r.published.Load().Role != raft.Leader {
		s.forgetMark(next)
		return true
	}
	if next.repairs && next.r.state.Damaged() {
		s.reportResult(next, 0, false) // Further offers would only keep the follower from applying.
		return true
	}
	if !next.r.mayOverwrite(s.ctx, next) {
		s.reportResult(next, 0, false)
		return true
	}
	next.began = s.h.now()
	index, err := s.stream(next)
	switch {
	case err == nil:
		s.h.stats.snapshotsSent.Add(1)
		s.h.log.Info("snapshot sent", "group", next.r.key.Group, "to", next.to.Replica, "peer", next.to.Node, "index", index)
		s.reportResult(next, index, true)
	case errors.Is(err, transport.ErrSnapshotRefused):
		s.h.log.Info("snapshot refused by follower", "group", next.r.key.Group, "to", next.to.Replica, "peer", next.to.Node, "err", err)
		s.reportResult(next, index, false)
	default:
		s.h.stats.snapshotsFailed.Add(1)
		s.h.log.Warn("snapshot failed, will retry", "group", next.r.key.Group, "to", next.to.Replica, "peer", next.to.Node, "err", err)
		next.failed = !errors.Is(err, transport.ErrSnapshotBusy)
		s.retryLater(next)
	}
	return true
}

func (s *sends) nextDue() (send, bool) {
	now := s.h.now()
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closed {
		return send{}, false
	}
	for i, next := range s.waiting {
		if s.canBegin(&next, now) {
			s.waiting = slices.Delete(s.waiting, i, i+1)
			return next, true
		}
	}
	return send{}, false
}

// stream sends the current state of the replica.
func (s *sends) stream(next send) (raft.Index, error) {
	snapshot, err := next.r.state.Snapshot()
	if err != nil {
		return 0, err
	}
	defer snapshot.Close()
	s.mu.Lock()
	s.setMark(next.r.key, next.to.Replica, snapshot.Mark.Index)
	s.mu.Unlock()
	next.r.worker.inbox.call(next.r.pinNow)
	header := transport.SnapshotHeader{
		Group: next.r.key.Group, From: next.r.key.Replica, To: next.to.Replica,
		Term: next.r.published.Load().Term, Mark: snapshot.Mark, Unconfirmed: next.r.state.Unconfirmed(),
	}
	s.h.log.Info("sending snapshot", "group", header.Group, "to", header.To, "peer", next.to.Node, "index", snapshot.Mark.Index)
	return snapshot.Mark.Index, s.h.opts.Transport.SendSnapshot(s.ctx, next.to.Node, header, snapshot.Next)
}

// retryLater schedules another attempt after a failure.
func (s *sends) retryLater(next send) {
	next.notBefore = s.h.now().Add(sendPause)
	if next.r.state.Damaged() {
		next.notBefore = s.h.now().Add(damagedSendPause)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.setMark(next.r.key, next.to.Replica, 0)
	s.waiting = append(s.waiting, next)
}

// reportResult tells the core the outcome. If the follower still needs a snapshot, the core asks again.
func (s *sends) reportResult(done send, index raft.Index, ok bool) {
	r := done.r
	r.worker.inbox.call(func() {
		if r.phase == running {
			r.core.SnapshotDone(done.to.Replica, index, ok)
			if ok {
				delete(r.repair.witnessed, done.to.Replica)
				r.keepLogFor(done.to, index, s.h.now().Sub(done.began))
			} else {
				r.keepAllUntil = s.h.now().Add(keepAfterRefusal)
			}
			r.worker.touch(r)
		}
		s.forgetMark(done) // must come last: until here the mark keeps the log that the follower needs next
	})
}

func (s *sends) forgetMark(done send) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.dropMark(done)
}

// dropMark is forgetMark for callers that hold mu.
func (s *sends) dropMark(done send) {
	marks := s.marks[done.r.key]
	delete(marks, done.to.Replica)
	if len(marks) == 0 {
		delete(s.marks, done.r.key)
	}
}

// lowestMark returns the lowest index of the snapshots that are being sent; 0 if there are none.
// The replica's log after it must be kept.
func (s *sends) lowestMark(key raft.ReplicaKey) (lowest raft.Index) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, index := range s.marks[key] {
		if index != 0 && (lowest == 0 || index < lowest) {
			lowest = index
		}
	}
	return lowest
}

// forget removes the waiting sends of a removed replica.
func (s *sends) forget(r *replica) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.waiting = slices.DeleteFunc(s.waiting, func(w send) bool {
		if w.r == r {
			s.dropMark(w)
		}
		return w.r == r
	})
}

func (s *sends) close() {
	s.mu.Lock()
	s.closed = true
	s.mu.Unlock()
	s.cancel()
	if !s.h.opts.Manual {
		s.wait.Wait()
	}
}

// HandleSnapshot installs a snapshot. It returns nil when the new state is durable and the core has
// been told. next returns the chunks and then io.EOF.
func (h *Host) HandleSnapshot(ctx context.Context, from raft.NodeID, s transport.SnapshotHeader, next func() ([]byte, error)) error {
	r, ok := h.find(s.Group)
	if !ok || r.key.Replica != s.To {
		h.stats.unknownGroup.Add(1)
		return fmt.Errorf("group %d replica %d: %w", s.Group, s.To, ErrNoGroup)
	}
	if err := r.acceptSnapshot(s); err != nil {
		return err
	}
	h.log.Info("receiving snapshot", "group", s.Group, "replica", s.To, "peer", from, "index", s.Mark.Index)
	err := r.receiveSnapshot(ctx, s, next)
	if err != nil {
		h.log.Warn("snapshot not installed", "group", s.Group, "replica", s.To, "index", s.Mark.Index, "err", err)
		return err
	}
	h.stats.snapshotsInstalled.Add(1)
	h.log.Info("snapshot installed", "group", s.Group, "replica", s.To, "index", s.Mark.Index)
	return nil
}

// acceptSnapshot returns nil if the replica wants the snapshot, and then refuses others.
func (r *replica) acceptSnapshot(s transport.SnapshotHeader) (refused error) {
	ran := r.worker.run(func() {
		if r.installing {
			refused = fmt.Errorf("%w: the replica is receiving another one", ErrSnapshotRefused)
			return
		}
		if r.worker.h.now().Before(r.refuseUntil) {
			refused = fmt.Errorf("%w: the replica has just installed another one", ErrSnapshotRefused)
			return
		}
		if r.worker.h.now().Before(r.repair.restUntil) {
			refused = fmt.Errorf("%w: the last repair did not fit on the disk", ErrSnapshotRefused)
			return
		}
		if err := r.suspension.err(); err != nil {
			refused = fmt.Errorf("%w: %v", ErrSnapshotRefused, err)
			return
		}
		if r.prefersPatch() {
			refused = fmt.Errorf("%w: the replica fetches only its damaged ranges", ErrSnapshotRefused)
			return
		}
		r.holdForRepair()
		refused = r.wants(s)
		r.installing = refused == nil
	})
	if !ran {
		return ErrStopped
	}
	return refused
}

// wants returns nil if the replica wants the snapshot, otherwise the reason. The sender need not be
// the leader any more: the content of a snapshot is committed, and sending a large one may take
// longer than a leader's term.
func (r *replica) wants(s transport.SnapshotHeader) error {
	switch {
	case r.phase == gone:
		return ErrStopped
	case r.suspension.err() != nil:
		return fmt.Errorf("%w: the replica was suspended during the transfer", ErrSnapshotRefused)
	case !r.core.WantsSnapshot(s.From, s.Term, s.Mark.Index):
		return fmt.Errorf("%w: the replica already has the entries through %d", ErrSnapshotRefused, s.Mark.Index)
	}
	return nil
}

// receiveSnapshot writes the snapshot beside the replica's state, and then replaces the state. It pauses
// apply only for the replacement.
func (r *replica) receiveSnapshot(ctx context.Context, s transport.SnapshotHeader, next func() ([]byte, error)) error {
	install := r.state.NewInstall(s.Mark)
	defer install.Abort() // does nothing after Finish
	arrivals := &r.worker.h.arrivals
	err := addAll(ctx, install, arrivals.count(r.key, next))
	if err == nil {
		err = r.whilePaused(func() error { return r.replaceState(s, install) })
	}
	arrivals.end(r.key)
	r.worker.run(func() {
		r.installing = false
		r.repair.holdUntil = time.Time{} // If repairs keep failing, the replica must apply between them.
		if errors.Is(err, statestore.ErrNoRoom) && r.core.Damage() != raft.Whole {
			r.repair.restUntil = r.worker.h.now().Add(repairRest)
		}
	})
	return err
}

// addAll adds all chunks to install.
func addAll(ctx context.Context, install *statestore.Install, next func() ([]byte, error)) error {
	for {
		chunk, err := next()
		if errors.Is(err, io.EOF) {
			return ctx.Err()
		}
		if err == nil {
			err = ctx.Err()
		}
		if err == nil {
			err = install.Add(chunk)
		}
		if err != nil {
			return err
		}
	}
}

// replaceState replaces the state durably and tells the core. The core's next write makes its log
// begin after the snapshot's mark, and when that is durable, the core acknowledges the snapshot.
// Apply is paused meanwhile. The core must take no step after it has agreed to the snapshot and
// before it is told that the state is replaced.
func (r *replica) replaceState(s transport.SnapshotHeader, install *statestore.Install) (refused error) {
	ran := r.worker.run(func() {
		refused = r.wants(s)
		if refused == nil {
			r.phase = frozen
		}
	})
	if !ran {
		return ErrStopped
	}
	if refused != nil {
		return refused
	}
	err := r.installState(s, install)
	if errors.Is(err, ErrStopped) {
		return err // the replica stays frozen, because its state is unknown
	}
	r.worker.run(func() { r.unfreeze(s, err == nil) })
	return err
}

// installState replaces the state and restores the state machine from it. After damage or
// on a full disk the old state remains. Any other failure stops the host (ErrStopped).
func (r *replica) installState(s transport.SnapshotHeader, install *statestore.Install) error {
	r.worker.h.views.dropReplica(r.key)
	if s.Unconfirmed {
		r.markUnconfirmed()
	}
	err := install.Finish()
	if errors.Is(err, statestore.ErrBadStream) || errors.Is(err, statestore.ErrNoRoom) || statestore.IsDamage(err) {
		return err
	}
	if err == nil {
		err = r.machine.Restored(r.state)
	}
	h := r.worker.h
	if err != nil {
		h.fail(fmt.Errorf("group %d replica %d: snapshot at %d: %w", r.key.Group, r.key.Replica, s.Mark.Index, err))
		return fmt.Errorf("%w: %w", ErrStopped, err)
	}
	r.appliedMembership = s.Mark.Membership
	r.apply.jump(s.Mark.Index)
	r.machine.Committed(s.Mark.Index)
	lost, ready := r.outcomes.jump(s.Mark.Index)
	h.answerLost(lost, ErrUnknown)
	h.readsReady(r, s.Mark.Index, ready)
	return nil
}

// unfreeze lets the core continue, and tells it whether the state was replaced.
func (r *replica) unfreeze(s transport.SnapshotHeader, inPlace bool) {
	if r.phase == gone {
		return
	}
	r.phase = running
	r.worker.touch(r)
	if inPlace {
		r.recordless = false
		r.stepInstalled(s)
		// If the leader has changed, the new one keeps offering its own snapshot. It learns from
		// the reply to its next heartbeat that the replica may need only the log.
		h := r.worker.h
		r.refuseUntil = h.now().Add(h.opts.Timing.Election)
	}
	acks := r.heldAcks
	r.heldAcks = nil
	for _, a := range acks {
		r.core.Persisted(a)
	}
	r.learnDamage()
}

func (r *replica) stepInstalled(s transport.SnapshotHeader) {
	m := raft.Message{Group: s.Group, From: s.From, To: s.To, Term: s.Term, Body: &raft.InstallSnapshot{Snapshot: s.Mark}}
	if err := r.core.Step(m); err != nil {
		r.worker.h.fail(fmt.Errorf("group %d replica %d: the core refuses a snapshot that is already installed: %w", s.Group, s.To, err))
		return
	}
	r.membershipApplied(s.Mark.Membership)
}
