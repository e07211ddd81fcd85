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

// send is a request to send a snapshot to a follower.
type send struct {
	r         *replica
	to        raft.Member
	notBefore time.Time
	// began is when the last attempt started.
	began time.Time
	// failed is true if the last attempt failed for a reason other than a busy receiver.
	failed bool
	// repairs is true if the follower needs the snapshot only because it is damaged.
	repairs bool
}

// snapshotSender streams snapshots to followers, at most max at a time. It has at most one send for each follower of a
// replica. A send ends when the snapshot is installed or refused, or when the replica is no longer the leader. A send
// to a dead node stays queued and uses no goroutine.
type snapshotSender struct {
	h      *Host
	max    int
	ctx    context.Context
	cancel context.CancelFunc
	wait   sync.WaitGroup

	// mu guards the fields below.
	mu      sync.Mutex
	waiting []send
	running int
	// marks has an element for every waiting or running send.
	marks  map[raft.ReplicaKey]sendMarks
	closed bool
	// comparing lists the sends for which mayOverwrite is comparing the replicas.
	comparing []send
}

// sendMarks maps each follower to the index of the snapshot that is being sent to it, or to 0 if the transfer has not
// begun. The log after that index must be kept.
type sendMarks map[raft.ReplicaID]raft.Index

func newSnapshotSender(h *Host) *snapshotSender {
	s := &snapshotSender{h: h, max: h.opts.Limits.SnapshotSendsMax, marks: make(map[raft.ReplicaKey]sendMarks)}
	s.ctx, s.cancel = context.WithCancel(context.Background())
	return s
}

// enqueue adds a snapshot that a core has asked for.
func (s *snapshotSender) enqueue(r *replica, to raft.Member, repairs bool) {
	s.mu.Lock()
	if _, known := s.marks[r.key][to.Replica]; !known {
		s.setMark(r.key, to.Replica, 0)
		w := r.repair.witnessChecks[to.Replica]
		s.waiting = append(s.waiting, send{r: r, to: to, repairs: repairs, notBefore: w.nextOffer(), failed: w.blocked()})
	}
	s.mu.Unlock()
	// For a dead node, PeerUp starts the send. Avoid scanning the queue until then, because thousands of groups may
	// request a snapshot for that node.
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
func (s *snapshotSender) setMark(of raft.ReplicaKey, to raft.ReplicaID, index raft.Index) {
	if s.marks[of] == nil {
		s.marks[of] = make(sendMarks)
	}
	s.marks[of][to] = index
}

// startDue starts goroutines for the sends that can begin.
func (s *snapshotSender) startDue() {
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
func (s *snapshotSender) canBegin(next *send, now time.Time) bool {
	return !now.Before(next.notBefore) && s.h.alive(next.to.Node)
}

// loop streams snapshots until no send can begin.
func (s *snapshotSender) loop() {
	defer s.wait.Done()
	for s.sendNext() {
	}
	s.mu.Lock()
	s.running--
	s.mu.Unlock()
}

// runManual streams the snapshots that can begin, for a host without goroutines.
func (s *snapshotSender) runManual() {
	if s.h.opts.Go != nil {
		s.startDue()
		return
	}
	for s.sendNext() {
	}
}

// sendNext streams the snapshot that has waited longest, among those that can begin. It returns false if
// there is none.
func (s *snapshotSender) sendNext() bool {
	next, ok := s.nextDue()
	if !ok {
		return false
	}
	if next.r.published.Load().Role != raft.Leader {
		s.forgetMark(next)
		return true
	}
	if next.repairs && next.r.state.Damaged() {
		// A damaged leader cannot repair the follower, and further offers would only keep it from applying.
		s.reportResult(next, 0, false)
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

func (s *snapshotSender) nextDue() (send, bool) {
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
func (s *snapshotSender) stream(next send) (raft.Index, error) {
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
func (s *snapshotSender) retryLater(next send) {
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
func (s *snapshotSender) reportResult(done send, index raft.Index, ok bool) {
	r := done.r
	r.worker.inbox.call(func() {
		if r.phase == running {
			r.core.SnapshotDone(done.to.Replica, index, ok)
			if ok {
				delete(r.repair.witnessChecks, done.to.Replica)
				r.keepLogFor(done.to, index, s.h.now().Sub(done.began))
			} else {
				r.keepAllUntil = s.h.now().Add(keepAfterRefusal)
			}
			r.worker.touch(r)
		}
		// This must come last. Until keepLogFor has run, only the mark retains the entries that the follower needs
		// next.
		s.forgetMark(done)
	})
}

func (s *snapshotSender) forgetMark(done send) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.dropMark(done)
}

// dropMark is forgetMark for callers that hold mu.
func (s *snapshotSender) dropMark(done send) {
	marks := s.marks[done.r.key]
	delete(marks, done.to.Replica)
	if len(marks) == 0 {
		delete(s.marks, done.r.key)
	}
}

// lowestMark returns the lowest index of the snapshots that are being sent; 0 if there are none.
// The replica's log after it must be kept.
func (s *snapshotSender) lowestMark(key raft.ReplicaKey) (lowest raft.Index) {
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
func (s *snapshotSender) forget(r *replica) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.waiting = slices.DeleteFunc(s.waiting, func(w send) bool {
		if w.r == r {
			s.dropMark(w)
		}
		return w.r == r
	})
}

func (s *snapshotSender) close() {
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

// acceptSnapshot returns nil if the replica accepts the snapshot. The replica then refuses other snapshots until this
// one has ended.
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
		if r.worker.h.now().Before(r.repair.backoffUntil) {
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
	// Abort does nothing after Finish.
	defer install.Abort()
	arrivals := &r.worker.h.arrivals
	err := addAll(ctx, install, arrivals.count(r.key, next))
	if err == nil {
		err = r.whilePaused(func() error { return r.replaceState(s, install) })
	}
	arrivals.end(r.key)
	r.worker.run(func() {
		r.installing = false
		// Resume applying, so that the replica makes progress even if repairs keep failing.
		r.repair.holdUntil = time.Time{}
		if errors.Is(err, statestore.ErrNoRoom) && r.core.Damage() != raft.Whole {
			r.repair.backoffUntil = r.worker.h.now().Add(diskFullBackoff)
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
		// The replica stays frozen, because its state is unknown.
		return err
	}
	r.worker.run(func() { r.unfreeze(s, err == nil) })
	return err
}

// installState replaces the state and restores the state machine from it. If that fails because of damaged data or a
// full disk, the old state remains. Any other failure stops the host and returns ErrStopped.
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
func (r *replica) unfreeze(s transport.SnapshotHeader, installed bool) {
	if r.phase == gone {
		return
	}
	r.phase = running
	r.worker.touch(r)
	if installed {
		r.recordless = false
		r.stepInstalled(s)
		// If the leader has changed during the transfer, the new one keeps offering its own snapshot. Refuse it until a
		// heartbeat reply has told that leader that log entries may now suffice.
		h := r.worker.h
		r.refuseUntil = h.now().Add(h.opts.Timing.Election)
	}
	acks := r.heldAcks
	r.heldAcks = nil
	for _, a := range acks {
		r.core.Persisted(a)
	}
	r.updateDamage()
}

func (r *replica) stepInstalled(s transport.SnapshotHeader) {
	m := raft.Message{Group: s.Group, From: s.From, To: s.To, Term: s.Term, Body: &raft.InstallSnapshot{Snapshot: s.Mark}}
	if err := r.core.Step(m); err != nil {
		r.worker.h.fail(fmt.Errorf("group %d replica %d: the core refuses a snapshot that is already installed: %w", s.Group, s.To, err))
		return
	}
	r.membershipApplied(s.Mark.Membership)
}
