package multiraft

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/flotilla-kv/flotilla/internal/flow/pace"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/multiraft/internal/repair"
	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/raft/transport"
)

// Comparison is the result of checking that the replicas of a group have the same data in one range of keys. The leader
// proposes a checkpoint, a log entry at which each replica keeps a view of its state, and compares the views' digests.
type Comparison struct {
	// Index is the index of the log at which the states were compared.
	Index raft.Index
	// Next is the key at which the next comparison should start. It is nil if this one has reached the end of the
	// range.
	Next []byte
	// Bytes is the approximate amount that each replica has read.
	Bytes int64
	// Replicas has a verdict for each member of the group.
	Replicas []Verdict
}

// Verdict is what a comparison has found out about one replica.
type Verdict struct {
	Member  raft.Member
	Finding Finding
	// Reason says why the replica was not checked or, if Finding is Different, why it could not be marked.
	Reason string
	// NeedsCopy is true if the replica was not checked because it has halted or needs a snapshot. No snapshot is sent
	// during a dispute, so such a replica cannot break the tie.
	NeedsCopy bool
	// Differences has the first records in which a replica differs from the majority or, in a dispute, from the first
	// replica that could be read.
	Differences []Difference
}

// Finding is the kind of a Verdict.
type Finding uint8

const (
	// NotChecked means that the replica was down, slow or new, or that too few other replicas could be read.
	NotChecked = Finding(repair.NotChecked)
	// Equal means that the replica has the same records as a majority of the voters, or as the trusted replica.
	Equal = Finding(repair.Equal)
	// Unreadable means that the replica could not read the whole range because of a damaged block.
	Unreadable = Finding(repair.Unreadable)
	// Different means that the replica's records differ from those of a majority of the voters, or of the trusted
	// replica (see CompareTrusting). The replica halts until it is repaired.
	Different = Finding(repair.Different)
	// Disputed means that replicas disagree, and no majority of the voters says who is right. Nothing is repaired.
	Disputed = Finding(repair.Disputed)
)

func (f Finding) String() string {
	names := [...]string{"not checked", "equal", "unreadable", "different", "disputed"}
	if int(f) >= len(names) {
		return fmt.Sprintf("finding %d", uint8(f))
	}
	return names[f]
}

var errNoPeers = errors.New("comparing replicas needs Options.Peers")

// Compare is like CompareRange, for the range that begins at the given key and has no upper bound.
func (h *Host) Compare(ctx context.Context, group raft.GroupID, from []byte) (Comparison, error) {
	return h.CompareRange(ctx, group, statestore.KeyRange{Lo: from})
}

// CompareRange compares the first Limits.CompareBytes of a range at all replicas of a group that this node leads. It
// marks replicas that differ from the majority, which starts their repair. It fails if no replica could be read, and the
// caller should then try again. It may compare less if the node is busy.
func (h *Host) CompareRange(ctx context.Context, group raft.GroupID, keys statestore.KeyRange) (Comparison, error) {
	return h.CompareTrusting(ctx, group, keys, 0 /* trusted */)
}

// CompareTrusting is CompareRange, but if no majority agrees, the records of the replica on the trusted node count as
// correct. That replica must be a voter without known damage, because it will have to replace the states of the others.
func (h *Host) CompareTrusting(ctx context.Context, group raft.GroupID, keys statestore.KeyRange, trusted raft.NodeID) (Comparison, error) {
	r, ok := h.find(group)
	switch {
	case !ok:
		return Comparison{}, ErrNoGroup
	case h.opts.Peers == nil:
		return Comparison{}, errNoPeers
	}
	c, basis := r.compare(ctx, keys, checkpointWait, trusted, !pace.IsUrgent(ctx))
	return c, basis.Err
}

// compare implements CompareTrusting. It also returns the basis of the verdicts, which has the replicas' answers and the
// error. The argument grace limits how long it waits for the other replicas once a majority agrees.
func (r *replica) compare(
	ctx context.Context, keys statestore.KeyRange, grace time.Duration, trusted raft.NodeID, isPaced bool,
) (c Comparison, basis repair.Comparison) {
	h, group := r.worker.h, r.key.Group
	index, err := h.TakeCheckpoint(ctx, group, 0 /* holder */)
	if err != nil {
		return Comparison{}, repair.Comparison{Err: err}
	}
	readers := r.newReaders(index, trusted)
	readers.readAll(ctx, keys, grace, isPaced)
	readers.readAroundDamage(ctx, keys)
	if ctx.Err() != nil {
		return Comparison{}, repair.Comparison{Err: ctx.Err()}
	}
	readings := readers.readings
	verdicts, reference := readings.Judge()
	c = Comparison{Index: index}
	for i, v := range verdicts {
		c.Replicas = append(c.Replicas, Verdict{Member: readings[i].Member, Finding: Finding(v.Finding), Reason: v.Reason, NeedsCopy: v.NeedsCopy})
	}
	if reference != nil {
		c.Next = reference.Piece.Next
		c.Bytes = reference.Piece.Bytes
		c.addDifferences(ctx, readers, reference, keys)
	} else {
		c.Next, err = readers.skipUnreadable(keys)
	}
	if i := readings.Local(); i >= 0 && c.Replicas[i].Finding == Equal {
		r.worker.run(func() { r.repair.offers.LeaderWasRight(repair.UpTo(keys, c.Next)) })
	} else if i >= 0 && c.Replicas[i].Finding == Disputed {
		r.worker.run(func() { r.repair.offers.LeaderWasDisputed(repair.UpTo(keys, c.Next)) })
	}
	readers.forEach(readings, func(i int, answer *repair.Reading) {
		outcome := readings.Outcome(answer, verdicts[i].Finding, repair.UpTo(keys, c.Next))
		if err := readers.sources[i].release(ctx, transport.Outcome(outcome)); err != nil && outcome.Different {
			c.Replicas[i].Reason = "it could not be marked: " + err.Error()
		}
	})
	if c.hasDifference() && h.opts.OnDifference != nil {
		h.opts.OnDifference(group, c)
	}
	return c, repair.Comparison{Readings: readings, Verdicts: verdicts, Next: c.Next, Err: err}
}

func (c *Comparison) hasDifference() bool {
	return slices.ContainsFunc(c.Replicas, func(v Verdict) bool { return v.Finding == Different || v.Finding == Disputed })
}

// readers does the reads of one comparison.
type readers struct {
	h     *Host
	group raft.GroupID
	// localState is the state of the replica that runs the comparison.
	localState *statestore.Replica
	// sources and readings have an element for each member, in the same order.
	sources  sources
	readings repair.Readings
}

// newReaders returns a source and an empty reading for each member. The reading of a member that needs a snapshot fails
// at once, so that the comparison does not wait for it.
func (r *replica) newReaders(index raft.Index, trusted raft.NodeID) *readers {
	h := r.worker.h
	rs := &readers{h: h, group: r.key.Group, localState: r.state}
	r.worker.run(func() {
		if r.phase == gone {
			return
		}
		status := r.core.Status()
		for _, m := range status.Membership.All() {
			s := h.newSource(r.key.Group, m, index)
			if repair.NeedsSnapshot(status, m) && h.alive(m.Node) {
				s.Err = repair.ErrBehindLog
			}
			rs.sources = append(rs.sources, s)
			rs.readings = append(rs.readings, &repair.Reading{
				Source:    &s.Source,
				IsVoter:   slices.Contains(status.Membership.Voters, m),
				IsLocal:   m.Replica == r.key.Replica,
				IsTrusted: m.Node == trusted,
			})
		}
	})
	return rs
}

// forEach makes a call for each reading, and waits for all. The calls share a round trip, except with Options.Manual.
func (rs *readers) forEach(readings repair.Readings, call func(int, *repair.Reading)) {
	var calls sync.WaitGroup
	for i, a := range readings {
		if rs.h.opts.Manual {
			call(i, a)
		} else {
			calls.Go(func() { call(i, a) })
		}
	}
	calls.Wait()
}

// digestRequest returns the request for the digest of the first piece of a range.
func (rs *readers) digestRequest(keys statestore.KeyRange, isPaced bool) transport.PieceRequest {
	req := transport.PieceRequest{Lo: keys.Lo, Hi: keys.Hi, BytesMax: rs.h.opts.Limits.CompareBytes, DigestOnly: true}
	if isPaced && rs.h.opts.Pacer != nil {
		req.Paced = true
		req.BytesMax = rs.pacedPieceBytes()
	}
	return req
}

// readAll reads from all replicas concurrently, and retries those that have not reached the checkpoint yet.
func (rs *readers) readAll(ctx context.Context, keys statestore.KeyRange, grace time.Duration, isPaced bool) {
	h, req := rs.h, rs.digestRequest(keys, isPaced)
	pending := slices.DeleteFunc(slices.Clone(rs.readings), func(a *repair.Reading) bool { return a.Err != nil })
	patience := repair.Patience{Grace: grace}
	err := h.poll(ctx, checkpointWait, func() (done bool, err error) {
		rs.forEach(pending, func(_ int, a *repair.Reading) { a.Piece, a.Err = rs.sources.of(a.Source).readOnce(ctx, req) })
		pending = slices.DeleteFunc(pending, func(a *repair.Reading) bool { return !a.IsPending() })
		return patience.Step(h.now(), rs.readings), nil
	})
	for _, a := range pending {
		a.Err = cmp.Or(err, repair.ErrLags)
	}
}

// readAroundDamage compares the readable records of damaged replicas with the reference, if the verdicts depend on them.
func (rs *readers) readAroundDamage(ctx context.Context, keys statestore.KeyRange) {
	damaged, reference := rs.readings.ToCrossCheck()
	for _, a := range damaged {
		if rs.sources.of(a.Source).contradicts(ctx, rs.sources.of(reference.Source), repair.UpTo(keys, reference.Piece.Next)) {
			a.Contradicted = reference
		}
	}
}

// skipUnreadable returns the key at which a comparison continues if no replica could complete its read.
func (rs *readers) skipUnreadable(keys statestore.KeyRange) (next []byte, err error) {
	readings := rs.readings
	i := readings.Local()
	switch {
	case i < 0:
		return nil, &NotLeaderError{Group: rs.group}
	case errors.Is(readings[i].Err, repair.ErrHalted):
		return nil, fmt.Errorf("group %d: %w", rs.group, ErrDamaged)
	case readings[i].Err != nil:
		return nil, fmt.Errorf("group %d: %w: %w", rs.group, ErrNoQuorum, readings[i].Err)
	}
	next, ok := repair.SkipUnreadable(keys, readings[i].Piece.Next, rs.localState.Unreadable())
	if !ok {
		return nil, fmt.Errorf("group %d: %w", rs.group, ErrDamaged)
	}
	return next, nil
}
