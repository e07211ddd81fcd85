package multiraft

import (
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/multiraft/internal/repair"
	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/raft/transport"
)

// This file has other replicas, the witnesses, confirm a snapshot while it is sent, so that a wrong record of the leader
// cannot gain a majority. The snapshot is the state at a checkpoint: a log entry at which each replica keeps a view of its
// state. Package repair has the rules.

// errWithheld means that the leader must not send its state now.
var errWithheld = errors.New("the snapshot is withheld")

// offer sends a snapshot if the rules allow it, and returns the index of its last entry.
func (s *snapshotSender) offer(req *sendRequest) (raft.Index, error) {
	r, h := req.r, s.h
	if h.opts.Peers == nil || !r.state.CanBeMarked() {
		return s.stream(req, repair.Plan{Action: repair.CopyUnmarked})
	}
	for action := repair.CompareNext; action == repair.CompareNext && s.ctx.Err() == nil && !req.isHeld(); {
		// Only the worker may use offer.
		var offer *repair.Offer
		plan := repair.Plan{Action: repair.Refuse}
		r.worker.run(func() {
			if r.phase == running {
				offer, plan = r.repair.offers.Next(h.now(), r.group(), req.to)
			}
		})
		switch plan.Action {
		case repair.Refuse, repair.Wait:
			return 0, errWithheld
		case repair.CompareNext:
			comparison := req.compare(s.ctx, plan)
			action = repair.Wait
			r.worker.run(func() { action = offer.Compared(h.now(), comparison) })
			continue
		case repair.CopyUnconfirmed, repair.CopyUnmarked:
			r.noteUnconfirmedCopy(plan.Action)
			h.log.Info("no other replica can confirm the whole snapshot", "group", r.key.Group, "to", req.to.Replica)
		}
		index, err := s.stream(req, plan)
		if e, ok := errors.AsType[*repair.NoWitnessError](err); ok {
			// Nobody has waited for a witness while the transfer was held.
			e.Since = e.Since.Add(req.parkedFor)
		}
		action = repair.Wait
		r.worker.run(func() { action = offer.Ended(h.now(), err) })
		if !errors.Is(err, repair.ErrNotConfirmed) {
			return index, err
		}
		h.log.Info("snapshot stopped", "group", r.key.Group, "to", req.to.Replica, "peer", req.to.Node, "err", err)
		s.keepLogAfter(req, 0)
	}
	return 0, errWithheld
}

// compare compares the replicas in the first part of a plan's range.
func (req *sendRequest) compare(ctx context.Context, plan repair.Plan) (basis repair.Comparison) {
	r, grace := req.r, repair.WitnessGrace
	if plan.AwaitsAll {
		grace = checkpointWait
	}
	defer r.worker.h.snapshotSender.noteComparing(*req)()
	r.paceCheck(ctx, req.isPaced(), func(isPaced bool) (bytes int64) {
		var c Comparison
		c, basis = r.compare(ctx, plan.Keys, grace, 0 /* trust no node */, isPaced)
		return c.Bytes
	})
	return basis
}

// group returns what the replica knows about the members of its group. Only the worker may call it.
func (r *replica) group() repair.Group {
	g := repair.Group{Status: r.core.Status(), Damage: r.core.Damage(), IsUnconfirmed: r.state.Unconfirmed(), Alive: make(map[raft.NodeID]bool)}
	for _, m := range g.Status.Membership.All() {
		g.Alive[m.Node] = r.worker.h.alive(m.Node)
	}
	for _, p := range g.Status.Progress {
		g.Alive[p.Member.Node] = r.worker.h.alive(p.Member.Node)
	}
	return g
}

// outgoingSnapshot is a snapshot that is being sent.
type outgoingSnapshot struct {
	*statestore.Snapshot
	// witnesses is nil if nobody checks the snapshot.
	witnesses *witnesses
}

// open returns the snapshot for a plan. It must be closed.
func (s *snapshotSender) open(req *sendRequest, plan repair.Plan) (outgoingSnapshot, error) {
	if len(plan.Witnesses) == 0 {
		snapshot, err := req.r.state.Snapshot()
		return outgoingSnapshot{Snapshot: snapshot}, err
	}
	// Otherwise the applier would drain the whole write buffer, while the writes of all its groups wait.
	if err := req.r.state.PrepareSnapshot(); err != nil {
		return outgoingSnapshot{}, err
	}
	began := s.h.now()
	opened, err := s.snapshotAtCheckpoint(req)
	if err != nil {
		return outgoingSnapshot{}, &repair.NoWitnessError{Since: began, CheckpointErr: err}
	}
	if opened.err != nil {
		return outgoingSnapshot{}, opened.err
	}
	w := &witnesses{sender: s, request: *req, plan: plan, index: opened.snapshot.Mark.Index, check: repair.NewStreamCheck()}
	w.ctx, w.cancel = context.WithCancel(s.ctx)
	w.mayPause.Store(req.isPaced())
	return outgoingSnapshot{Snapshot: opened.snapshot, witnesses: w}, nil
}

// openedSnapshot is what the applier hands to a sender that waits at a checkpoint.
type openedSnapshot struct {
	snapshot *statestore.Snapshot
	err      error
}

// snapshotAtCheckpoint takes a checkpoint, and has the applier open a snapshot there. A view would not do, because it pins
// memory, and a transfer may take hours.
func (s *snapshotSender) snapshotAtCheckpoint(req *sendRequest) (openedSnapshot, error) {
	r, opened := req.r, make(chan openedSnapshot, 1)
	var index raft.Index
	err := ErrStopped
	r.worker.run(func() {
		if index, err = r.proposeCheckpoint(0 /* holder */); err != nil {
			return
		}
		// A sender of an earlier term may still wait at this index.
		if _, isTaken := r.repair.snapshotsWanted.LoadOrStore(index, opened); isTaken {
			err = ErrBusy
		}
	})
	if err != nil {
		return openedSnapshot{}, err
	}
	s.keepLogAfter(req, index)
	err = s.h.poll(s.ctx, checkpointWait, func() (bool, error) { return len(opened) > 0, nil })
	if r.repair.snapshotsWanted.CompareAndDelete(index, opened) {
		return openedSnapshot{}, err
	}
	return <-opened, nil
}

// openWantedSnapshot opens a snapshot if a sender waits at the checkpoint that the applier has just applied.
func (r *replica) openWantedSnapshot(index raft.Index) (isWanted bool) {
	opened, isWanted := r.repair.snapshotsWanted.LoadAndDelete(index)
	if isWanted {
		snapshot, err := r.state.Snapshot()
		opened.(chan openedSnapshot) <- openedSnapshot{snapshot, err}
	}
	return isWanted
}

// next returns the next chunk. It is empty while the witnesses lag, so that the transport keeps serving the stream.
func (o outgoingSnapshot) next() (chunk []byte, err error) {
	w := o.witnesses
	if w == nil {
		return o.Next()
	}
	err = w.sender.h.poll(w.ctx, parkedPause, func() (done bool, err error) {
		if w.failure = w.collect(); w.failure != nil {
			return true, w.failure
		}
		chunk, err = o.NextAdmitted(w.admit)
		return len(chunk) > 0, err
	})
	if errors.Is(err, repair.ErrLags) {
		return nil, nil
	}
	return chunk, err
}

// witnesses reads the digests of other replicas for one snapshot.
//
// It runs ahead of the stream, and goes on while that is held or slowed by a rate. A witness's view pins write buffers and
// the files of its whole store, so it must be released after one pass, and not when the transfer ends.
type witnesses struct {
	sender  *snapshotSender
	request sendRequest
	plan    repair.Plan
	// index is that of the checkpoint.
	index  raft.Index
	ctx    context.Context
	cancel context.CancelFunc
	// mayPause is true if the reads may pause for clients.
	mayPause atomic.Bool

	// Only the goroutine that streams uses these three fields.
	hasBegun bool
	check    *repair.StreamCheck
	// failure is why the snapshot was stopped, or nil. The transport need not return it.
	failure error

	// mu guards the fields below, which pass the results of the reads to the stream.
	mu          sync.Mutex
	testimonies []repair.Testimony
	scanErr     error
}

// begin starts the reads, unless they have begun. It is called when the transport asks for a chunk, so that a receiver that
// is busy costs no reads.
func (w *witnesses) begin() {
	if w == nil || w.hasBegun {
		return
	}
	w.hasBegun = true
	w.sender.wg.Add(1)
	w.sender.h.opts.Go(func() {
		defer w.sender.wg.Done()
		readers := w.request.r.newReaders(w.index, 0 /* trusted */)
		err := w.scan(readers)
		w.mu.Lock()
		w.scanErr = err
		w.mu.Unlock()
		readers.releaseOthers(w.sender.ctx)
	})
}

// end stops the reads, has the views released, and returns why the witnesses have stopped the snapshot, or nil.
func (w *witnesses) end() error {
	if w == nil {
		return nil
	}
	w.cancel()
	w.begin()
	return w.failure
}

// scan reads the testimonies about all keys.
func (w *witnesses) scan(readers *readers) error {
	h := w.sender.h
	scan := repair.NewWitnessScan(h.now(), w.plan)
	for readBytes := int64(0); w.ctx.Err() == nil; {
		i, key := scan.Next()
		piece, readErr := w.read(readers, w.plan.Witnesses[i], key, readBytes)
		readBytes += piece.Bytes
		testimony, pause, err := scan.Step(h.now(), piece, readErr)
		if err == nil && pause > 0 {
			err = h.opts.Sleep(w.ctx, pause)
		}
		if err != nil {
			return err
		}
		if testimony == nil {
			continue
		}
		w.mu.Lock()
		w.testimonies = append(w.testimonies, *testimony)
		w.mu.Unlock()
		if testimony.IsLast {
			return nil
		}
	}
	return w.ctx.Err()
}

// read asks a witness for the digest of the piece at a key. The pieces grow with the bytes read so far, so that the stream
// begins soon, and a receiver's refusal wastes little.
func (w *witnesses) read(readers *readers, witness raft.Member, key []byte, readBytes int64) (piece repair.Piece, err error) {
	r := w.request.r
	read := func(isPaced bool) (bytes int64) {
		req := readers.digestRequest(statestore.KeyRange{Lo: key}, isPaced)
		req.BytesMax = min(req.BytesMax, pieceBytes+readBytes)
		piece, err = r.worker.h.newSource(r.key.Group, witness, w.index).readOnce(w.ctx, req)
		return piece.Bytes
	}
	if w.request.isHeld() {
		// Nobody waits for these digests, so they are ordinary background work.
		read(true /* isPaced */)
	} else {
		r.paceCheck(w.ctx, w.mayPause.Load(), read)
	}
	return piece, err
}

// collect passes the new testimonies to the check, and returns the error that has ended the scan, if any.
func (w *witnesses) collect() error {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.check.Add(w.testimonies...)
	w.testimonies = nil
	return w.scanErr
}

func (w *witnesses) admit(key, value []byte) (isAdmitted bool, _ error) {
	isAdmitted, w.failure = w.check.Admit(key, value)
	return isAdmitted, w.failure
}

// releaseOthers makes the other replicas close their views. It first waits for each to reach the checkpoint, with the read
// of an empty range. Otherwise each offer to a busy receiver could leave a view behind.
func (rs *readers) releaseOthers(ctx context.Context) {
	others := slices.DeleteFunc(slices.Clone(rs.readings), func(a *repair.Reading) bool { return a.IsLocal || a.Err != nil })
	rs.forEach(others, func(_ int, a *repair.Reading) {
		s := rs.sources.of(a.Source)
		_, _ = s.read(ctx, transport.PieceRequest{Lo: []byte{0}, Hi: []byte{0}, DigestOnly: true})
		_ = s.release(ctx, transport.Outcome{})
	})
}
