package multiraft

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"sync"
	"time"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/multiraft/internal/repair"
	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/raft/transport"
)

// sendPause is the pause before a failed snapshot is sent again.
const sendPause = time.Second

// damagedSendPause replaces sendPause at a damaged replica, whose next attempt will probably fail at the same block.
const damagedSendPause = 10 * time.Second

// Each offer to a busy receiver costs a checkpoint. So the pause grows to 1/busyPauseDivisor of the time for which the
// receiver has been busy, up to busyPauseMax.
const (
	busyPauseDivisor = 4
	busyPauseMax     = 10 * time.Second
)

// sendRequest is a request to send a snapshot to a follower.
type sendRequest struct {
	r         *replica
	to        raft.Member
	notBefore time.Time
	// startedAt is when the last attempt started, and parkedFor is how long that attempt was paused.
	startedAt time.Time
	parkedFor time.Duration
	// failed is true if the last attempt failed for a reason other than a busy receiver.
	failed bool
	// busySince is when the receiver was first busy. It is zero if the last attempt has ended otherwise.
	busySince time.Time
	// forRepair is true if the follower needs the snapshot only because it is damaged.
	forRepair bool
}

// snapshotSender streams snapshots to followers, at most runningMax at a time. It has at most one send for each
// follower of a replica. A send ends when the snapshot is installed or refused, or when the replica is no longer the
// leader. A send to a dead node stays queued and uses no goroutine.
type snapshotSender struct {
	h          *Host
	runningMax int
	ctx        context.Context
	cancel     context.CancelFunc
	wg         sync.WaitGroup

	// mu guards the fields below.
	mu      sync.Mutex
	waiting []sendRequest
	running int
	// marks has an element for every waiting or running send. A mark here is only the index of the snapshot's last
	// entry.
	marks  map[raft.ReplicaKey]sendMarks
	closed bool
	// comparing lists the sends that wait while the leader compares its state with other replicas; see witness.go.
	comparing []sendRequest
	// parked lists the transfers to learners that are paused (held) by Options.IsHeld. They do not count as running.
	parked []*learnerTransfer
}

// sendMarks maps each follower to the index of the snapshot that is being sent to it, or to 0 if the transfer has not
// begun. The log after that index must be kept.
type sendMarks map[raft.ReplicaID]raft.Index

func newSnapshotSender(h *Host) *snapshotSender {
	s := &snapshotSender{h: h, runningMax: h.opts.Limits.SnapshotSendsMax, marks: make(map[raft.ReplicaKey]sendMarks)}
	s.ctx, s.cancel = context.WithCancel(context.Background())
	return s
}

// enqueue adds a snapshot that a core has asked for.
func (s *snapshotSender) enqueue(r *replica, to raft.Member, forRepair bool) {
	s.mu.Lock()
	if _, known := s.marks[r.key][to.Replica]; !known {
		s.setMark(r.key, to.Replica, 0)
		notBefore, isBlocked := r.repair.offers.NextAttempt(to.Replica)
		s.waiting = append(s.waiting, sendRequest{r: r, to: to, forRepair: forRepair, notBefore: notBefore, failed: isBlocked})
	}
	s.mu.Unlock()
	// For a dead node, PeerUp starts the send. Avoid scanning the queue until then, because thousands of groups may
	// request a snapshot for that node.
	if s.h.alive(to.Node) {
		s.startDue()
	}
}

// setMark records the index of a snapshot. The caller holds mu.
func (s *snapshotSender) setMark(key raft.ReplicaKey, to raft.ReplicaID, index raft.Index) {
	if s.marks[key] == nil {
		s.marks[key] = make(sendMarks)
	}
	s.marks[key][to] = index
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
		if s.running >= s.runningMax || s.closed {
			return
		}
		if s.canBegin(&s.waiting[i], now) {
			s.running++
			s.wg.Add(1)
			s.h.opts.Go(s.loop)
		}
	}
}

// canBegin reports whether a send is due and not held, and its receiver is alive.
func (s *snapshotSender) canBegin(req *sendRequest, now time.Time) bool {
	return !now.Before(req.notBefore) && s.h.alive(req.to.Node) && !req.isHeld()
}

// loop streams snapshots until no send can begin.
func (s *snapshotSender) loop() {
	defer s.wg.Done()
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

// sendNext streams the snapshot that has waited longest, among those that can begin. It returns false if there is none.
func (s *snapshotSender) sendNext() bool {
	req, ok := s.nextDue()
	if !ok {
		return false
	}
	if req.r.published.Load().Role != raft.Leader {
		s.forgetMark(req)
		return true
	}
	if req.forRepair && req.r.state.Damaged() {
		// A damaged leader cannot repair the follower, and further offers would only keep the follower from applying.
		s.reportResult(req, 0, false /* ok */)
		return true
	}
	index, err := s.offer(&req)
	switch {
	case errors.Is(err, errWithheld):
		s.reportResult(req, 0, false /* ok */)
	case err == nil:
		s.h.stats.snapshotsSent.Add(1)
		s.h.log.Info("snapshot sent", "group", req.r.key.Group, "to", req.to.Replica, "peer", req.to.Node, "index", index)
		s.reportResult(req, index, true /* ok */)
	case errors.Is(err, errLearnerLeft):
		s.h.log.Info("snapshot no longer needed", "group", req.r.key.Group, "to", req.to.Replica, "peer", req.to.Node, "err", err)
		s.reportResult(req, index, false /* ok */)
	case errors.Is(err, errGivenUp):
		s.h.log.Info("snapshot given up", "group", req.r.key.Group, "to", req.to.Replica, "peer", req.to.Node, "err", err)
		s.retryLater(req, false /* isBusy */)
	case errors.Is(err, transport.ErrSnapshotRefused):
		s.h.log.Info("snapshot refused by follower", "group", req.r.key.Group, "to", req.to.Replica, "peer", req.to.Node, "err", err)
		s.reportResult(req, index, false /* ok */)
	default:
		s.h.stats.snapshotsFailed.Add(1)
		s.h.log.Warn("snapshot failed, will retry", "group", req.r.key.Group, "to", req.to.Replica, "peer", req.to.Node, "err", err)
		req.failed = !errors.Is(err, transport.ErrSnapshotBusy)
		s.retryLater(req, !req.failed)
	}
	return true
}

func (s *snapshotSender) nextDue() (sendRequest, bool) {
	now := s.h.now()
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closed || s.running > s.runningMax {
		return sendRequest{}, false
	}
	for i, req := range s.waiting {
		if s.canBegin(&req, now) {
			s.waiting = slices.Delete(s.waiting, i, i+1)
			return req, true
		}
	}
	return sendRequest{}, false
}

// stream sends the current state of the replica, as the plan says.
func (s *snapshotSender) stream(req *sendRequest, plan repair.Plan) (raft.Index, error) {
	req.startedAt, req.parkedFor = s.h.now(), 0
	snapshot, err := s.open(req, plan)
	if err != nil {
		return 0, err
	}
	defer snapshot.Close()
	s.keepLogAfter(req, snapshot.Mark.Index)
	header := transport.SnapshotHeader{
		Group: req.r.key.Group, From: req.r.key.Replica, To: req.to.Replica, Term: req.r.published.Load().Term, Mark: snapshot.Mark,
		Unconfirmed: plan.Action == repair.CopyUnconfirmed || req.r.state.Unconfirmed(), Witnessed: plan.Action == repair.Copy,
	}
	s.h.log.Info("sending snapshot", "group", header.Group, "to", header.To, "peer", req.to.Node, "index", snapshot.Mark.Index)
	transfer := &learnerTransfer{sender: s, request: req, snapshot: snapshot, pace: transferPace{request: req}}
	defer transfer.unpark()
	next := transfer.next
	if s.h.opts.IsHeld == nil || req.isForVoter() {
		next = snapshot.next
	}
	err = s.h.opts.Transport.SendSnapshot(s.ctx, req.to.Node, header, func() ([]byte, error) {
		snapshot.witnesses.begin()
		return next()
	})
	return snapshot.Mark.Index, cmp.Or(snapshot.witnesses.end(), transfer.endReason, err)
}

// keepLogAfter keeps the entries that follow the snapshot of a send. The index 0 keeps none.
func (s *snapshotSender) keepLogAfter(req *sendRequest, index raft.Index) {
	s.mu.Lock()
	s.setMark(req.r.key, req.to.Replica, index)
	s.mu.Unlock()
	req.r.worker.inbox.call(req.r.pinNow)
}

// retryLater schedules another attempt after a failure.
func (s *snapshotSender) retryLater(req sendRequest, isBusy bool) {
	now, pause := s.h.now(), sendPause
	if isBusy {
		req.busySince = cmp.Or(req.busySince, now)
		pause = min(max(pause, now.Sub(req.busySince)/busyPauseDivisor), busyPauseMax)
	} else {
		req.busySince = time.Time{}
	}
	if req.r.state.Damaged() {
		pause = damagedSendPause
	}
	req.notBefore = now.Add(pause)
	s.mu.Lock()
	defer s.mu.Unlock()
	s.setMark(req.r.key, req.to.Replica, 0)
	s.waiting = append(s.waiting, req)
}

// reportResult tells the core the outcome of a send. The argument index is that of the snapshot's last entry, or 0 if
// nothing was sent. If the follower still needs a snapshot, the core asks again.
func (s *snapshotSender) reportResult(req sendRequest, index raft.Index, ok bool) {
	r := req.r
	r.worker.inbox.call(func() {
		if r.phase == running {
			r.core.SnapshotDone(req.to.Replica, index, ok)
			if ok {
				r.repair.offers.Forget(req.to.Replica)
				now := s.h.now()
				r.catchUps.keepLogFor(req.to, index, now, now.Sub(req.startedAt)-req.parkedFor)
			} else if _, isBlocked := r.repair.offers.NextAttempt(req.to.Replica); !isBlocked {
				// A blocked snapshot was not refused, and may wait for days.
				r.keepAllUntil = s.h.now().Add(keepAfterRefusal)
			}
			r.worker.touch(r)
		}
		// This must come last. Until keepLogFor has run, only the index in s.marks retains the entries that the
		// follower needs next.
		s.forgetMark(req)
	})
}

func (s *snapshotSender) forgetMark(req sendRequest) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.dropMark(req)
}

// dropMark is forgetMark for callers that hold mu.
func (s *snapshotSender) dropMark(req sendRequest) {
	marks := s.marks[req.r.key]
	delete(marks, req.to.Replica)
	if len(marks) == 0 {
		delete(s.marks, req.r.key)
	}
}

// lowestMark returns the lowest index of the snapshots that are being sent, or 0 if there are none. The replica's log
// after that index must be kept.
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
	s.waiting = slices.DeleteFunc(s.waiting, func(req sendRequest) bool {
		if req.r == r {
			s.dropMark(req)
		}
		return req.r == r
	})
}

func (s *snapshotSender) close() {
	s.mu.Lock()
	s.closed = true
	s.mu.Unlock()
	s.cancel()
	if !s.h.opts.Manual {
		s.wg.Wait()
	}
}

// HandleSnapshot installs a snapshot. It returns nil when the new state is durable and the core has
// been told. The function nextChunk returns the chunks and then io.EOF.
func (h *Host) HandleSnapshot(ctx context.Context, from raft.NodeID, header transport.SnapshotHeader, nextChunk func() ([]byte, error)) error {
	r, ok := h.find(header.Group)
	if !ok || r.key.Replica != header.To {
		h.stats.unknownGroup.Add(1)
		return fmt.Errorf("group %d replica %d: %w", header.Group, header.To, ErrNoGroup)
	}
	if err := r.acceptSnapshot(header); err != nil {
		return err
	}
	h.log.Info("receiving snapshot", "group", header.Group, "replica", header.To, "peer", from, "index", header.Mark.Index)
	err := r.receiveSnapshot(ctx, header, nextChunk)
	if err != nil {
		h.log.Warn("snapshot not installed", "group", header.Group, "replica", header.To, "index", header.Mark.Index, "err", err)
		return err
	}
	h.stats.snapshotsInstalled.Add(1)
	h.log.Info("snapshot installed", "group", header.Group, "replica", header.To, "index", header.Mark.Index)
	return nil
}

// acceptSnapshot returns nil if the replica accepts the snapshot. The replica then refuses other snapshots until this
// one has ended.
func (r *replica) acceptSnapshot(header transport.SnapshotHeader) (refusal error) {
	ran := r.worker.run(func() {
		if r.installing {
			refusal = fmt.Errorf("%w: the replica is receiving another one", ErrSnapshotRefused)
			return
		}
		if r.worker.h.now().Before(r.refuseUntil) {
			refusal = fmt.Errorf("%w: the replica has just installed another one", ErrSnapshotRefused)
			return
		}
		if r.repair.schedule.AwaitsRoom(r.worker.h.now()) {
			refusal = fmt.Errorf("%w: the last repair did not fit on the disk", ErrSnapshotRefused)
			return
		}
		if err := r.suspension.err(); err != nil {
			refusal = fmt.Errorf("%w: %v", ErrSnapshotRefused, err)
			return
		}
		if r.repair.schedule.PrefersPatch(r.condition(), r.describeState()) {
			refusal = fmt.Errorf("%w: the replica fetches only its damaged ranges", ErrSnapshotRefused)
			return
		}
		r.holdForRepair()
		refusal = r.checkWanted(header)
		r.installing = refusal == nil
	})
	if !ran {
		return ErrStopped
	}
	return refusal
}

// checkWanted returns nil if the replica wants the snapshot, otherwise the reason. The sender need not be
// the leader any more: the content of a snapshot is committed, and sending a large one may take
// longer than a leader's term.
func (r *replica) checkWanted(header transport.SnapshotHeader) error {
	switch {
	case r.phase == gone:
		return ErrStopped
	case r.suspension.err() != nil:
		return fmt.Errorf("%w: the replica was suspended during the transfer", ErrSnapshotRefused)
	case !r.core.WantsSnapshot(header.From, header.Term, header.Mark.Index):
		return fmt.Errorf("%w: the replica already has the entries through %d", ErrSnapshotRefused, header.Mark.Index)
	}
	return nil
}

// receiveSnapshot writes the snapshot beside the replica's state, and then replaces the state. It pauses the apply
// queue only for the replacement.
func (r *replica) receiveSnapshot(ctx context.Context, header transport.SnapshotHeader, nextChunk func() ([]byte, error)) error {
	install := r.state.NewInstall(header.Mark)
	// Abort does nothing after Finish.
	defer install.Abort()
	arrivals := &r.worker.h.arrivals
	err := addAll(ctx, install, arrivals.count(r.key, install, nextChunk))
	if err == nil {
		err = r.whilePaused(func() error { return r.replaceState(header, install) })
	}
	arrivals.end(r.key)
	r.worker.run(func() {
		r.installing = false
		r.repair.schedule.SnapshotEnded(r.worker.h.now(), r.core.Damage(), err)
	})
	return err
}

// addAll adds all chunks to the installation.
func addAll(ctx context.Context, install *statestore.Install, nextChunk func() ([]byte, error)) error {
	for {
		chunk, err := nextChunk()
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

// replaceState replaces the state durably and tells the Raft core. The caller has paused the apply queue. The core must take
// no step between agreeing to the snapshot and learning of the new state, so the replica is frozen for that time. The core's
// next write makes its log begin after the snapshot's last entry. Once that is durable, it acknowledges the snapshot.
func (r *replica) replaceState(header transport.SnapshotHeader, install *statestore.Install) (refusal error) {
	ran := r.worker.run(func() {
		refusal = r.checkWanted(header)
		if refusal == nil {
			r.phase = frozen
		}
	})
	if !ran {
		return ErrStopped
	}
	if refusal != nil {
		return refusal
	}
	err := r.installState(header, install)
	if errors.Is(err, ErrStopped) {
		// The replica stays frozen, because its state is unknown.
		return err
	}
	r.worker.run(func() { r.unfreeze(header, err == nil) })
	return err
}

// installState replaces the state and restores the state machine from it. If that fails because of damaged data or a
// full disk, the old state remains. Any other failure stops the host and returns ErrStopped.
func (r *replica) installState(header transport.SnapshotHeader, install *statestore.Install) error {
	r.worker.h.views.dropReplica(r.key)
	snapshot := repair.Snapshot{SenderIsMarked: header.Unconfirmed, IsWitnessed: header.Witnessed}
	if snapshot.MarksReceiver(r.state.Unreadable()) {
		r.unconfirmed.set()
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
		h.fail(fmt.Errorf("group %d replica %d: snapshot at %d: %w", r.key.Group, r.key.Replica, header.Mark.Index, err))
		return fmt.Errorf("%w: %w", ErrStopped, err)
	}
	r.appliedMembership = header.Mark.Membership
	r.apply.skipTo(header.Mark.Index)
	r.machine.Committed(header.Mark.Index)
	waiters, readyReads := r.outcomes.skipTo(header.Mark.Index)
	h.failWaiters(waiters, ErrUnknown)
	h.answerReads(readyReads, header.Mark.Index, nil)
	return nil
}

// unfreeze lets the core continue, and tells it whether the state was replaced.
func (r *replica) unfreeze(header transport.SnapshotHeader, installed bool) {
	if r.phase == gone {
		return
	}
	r.phase = running
	r.worker.touch(r)
	if installed {
		r.appliedUnreadable = false
		r.stepInstalled(header)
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

// stepInstalled tells the core that the snapshot has replaced the state.
func (r *replica) stepInstalled(header transport.SnapshotHeader) {
	m := raft.Message{Group: header.Group, From: header.From, To: header.To, Term: header.Term, Body: &raft.InstallSnapshot{Snapshot: header.Mark}}
	if err := r.core.Step(m); err != nil {
		r.worker.h.fail(fmt.Errorf("group %d replica %d: the core refuses a snapshot that is already installed: %w", header.Group, header.To, err))
		return
	}
	r.membershipApplied(header.Mark.Membership)
}
