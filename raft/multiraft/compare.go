package multiraft

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/raft/transport"
)

// Comparison is the result of comparing the replicas of a group in one range of keys.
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
	NotChecked Finding = iota
	// Equal means that the replica has the same records as a majority of the voters, or as the trusted replica.
	Equal
	// Unreadable means that the replica could not read the whole range because of a damaged block.
	Unreadable
	// Different means that the replica's records differ from those of a majority of the voters, or of the trusted
	// replica (see CompareTrusting). The replica halts until it is repaired.
	Different
	// Disputed means that replicas disagree, and no majority of the voters says who is right. Nothing is repaired.
	Disputed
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
// caller should then try again.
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
	c, _, err := r.compare(ctx, keys, checkpointWait, trusted)
	return c, err
}

// compare implements CompareTrusting. It also returns the readings (the replicas' answers) on which the verdicts are
// based. The argument grace limits how long it waits for the other replicas once a majority agrees.
func (r *replica) compare(
	ctx context.Context, keys statestore.KeyRange, grace time.Duration, trusted raft.NodeID,
) (Comparison, []*reading, error) {
	h, group := r.worker.h, r.key.Group
	index, err := h.TakeCheckpoint(ctx, group, 0 /* holder */)
	if err != nil {
		return Comparison{}, nil, err
	}
	readings := r.newReadings(index, trusted)
	req := transport.PieceRequest{Lo: keys.Lo, Hi: keys.Hi, BytesMax: h.opts.Limits.CompareBytes, DigestOnly: true}
	r.readAll(ctx, readings, req, grace)
	readAroundDamage(ctx, readings, keys)
	if ctx.Err() != nil {
		return Comparison{}, nil, ctx.Err()
	}
	verdicts, reference := judge(readings)
	c := Comparison{Index: index, Replicas: verdicts}
	if reference != nil {
		c.Next = reference.piece.Next
		c.Bytes = reference.piece.Bytes
		c.addDifferences(ctx, readings, reference, keys)
	} else {
		c.Next, err = r.skipUnreadable(readings, keys)
	}
	for i, answer := range readings {
		outcome := transport.Outcome{Different: verdicts[i].Finding == Different}
		if answer.piece.Unconfirmed && answer.isUnanimous(readings) {
			outcome = transport.Outcome{Unanimous: true, Lo: keys.Lo, Hi: keys.Hi}
			if c.Next != nil {
				outcome.Hi = c.Next
			}
		}
		if err := answer.release(ctx, outcome); err != nil && outcome.Different {
			verdicts[i].Reason = "it could not be marked: " + err.Error()
		}
	}
	if c.hasDifference() && h.opts.OnDifference != nil {
		h.opts.OnDifference(group, c)
	}
	return c, readings, err
}

// readAll reads from all replicas concurrently, and retries those that have not reached the checkpoint yet.
func (r *replica) readAll(ctx context.Context, readings []*reading, req transport.PieceRequest, grace time.Duration) {
	h := r.worker.h
	pending := slices.DeleteFunc(slices.Clone(readings), func(a *reading) bool { return a.err != nil })
	var agreedAt time.Time
	err := h.poll(ctx, checkpointWait, func() (done bool, err error) {
		var reads sync.WaitGroup
		for _, a := range pending {
			read := func() { a.piece, a.err = a.readOnce(ctx, req) }
			if h.opts.Manual {
				read()
			} else {
				reads.Go(read)
			}
		}
		reads.Wait()
		pending = slices.DeleteFunc(pending, func(a *reading) bool { return a.err != nil || a.piece.Status != transport.PiecePending })
		if _, isMajority := referenceOf(readings); isMajority && agreedAt.IsZero() && !slices.ContainsFunc(pending, r.isLocal) {
			agreedAt = h.now()
		}
		return len(pending) == 0 || !agreedAt.IsZero() && h.now().Sub(agreedAt) > grace, nil
	})
	for _, a := range pending {
		a.err = cmp.Or(err, errLags)
	}
}

// readAroundDamage compares the readable records of damaged replicas with the reference. The reference is the reading
// that the others are judged against. The check is made only if the undamaged replicas form no majority, or may have
// copied their records from each other. Without this check, a snapshot could overwrite a damaged replica's good records
// with wrong ones.
func readAroundDamage(ctx context.Context, readings []*reading, keys statestore.KeyRange) {
	reference, isMajority := referenceOf(readings)
	if reference == nil || isMajority && !reference.mayBeCopied(readings) {
		return
	}
	if reference.piece.Next != nil {
		keys.Hi = reference.piece.Next
	}
	for _, a := range readings {
		if a.err == nil && !a.isComplete() && a.contradicts(ctx, reference.source, keys) {
			a.contradicted = reference
		}
	}
}

func (r *replica) isLocal(a *reading) bool { return a.id.Replica == r.key }

func (c *Comparison) hasDifference() bool {
	return slices.ContainsFunc(c.Replicas, func(v Verdict) bool { return v.Finding == Different || v.Finding == Disputed })
}

// reading is one member's response in a comparison.
type reading struct {
	*source
	isVoter bool
	// trusted is true if an operator has chosen this replica to win disputes.
	trusted bool
	piece   transport.Piece
	// contradicted is a complete reading from which this incomplete one is known to differ, or nil.
	contradicted *reading
}

// isComplete reports whether the replica has read its piece without an error and without meeting damage.
func (a *reading) isComplete() bool { return a.err == nil && a.piece.Status == transport.PieceRead }

func (a *reading) equals(b *reading) bool {
	return a.isComplete() && b.isComplete() && a.piece.Digest == b.piece.Digest
}

// differsFrom reports whether the records of this reading are known to differ from those of reading b, which must be
// complete.
func (a *reading) differsFrom(b *reading) bool {
	return a.isComplete() && !a.equals(b) || a.contradicted != nil && a.contradicted.equals(b)
}

// winsDisputes reports whether this reading is taken as correct if no majority agrees.
func (a *reading) winsDisputes() bool {
	return a.trusted && a.isVoter && a.isComplete() && !a.piece.Damaged
}

// newReadings returns an empty reading for each member. The reading of a member that needs a snapshot fails at once, so
// that the comparison does not wait for it.
func (r *replica) newReadings(index raft.Index, trusted raft.NodeID) (readings []*reading) {
	r.worker.run(func() {
		if r.phase == gone {
			return
		}
		membership := r.core.Membership()
		for _, m := range membership.All() {
			s := r.worker.h.newSource(r.key.Group, m, index)
			if r.needsSnapshot(m) && r.worker.h.alive(m.Node) {
				s.err = errBehindLog
			}
			readings = append(readings, &reading{source: s, isVoter: slices.Contains(membership.Voters, m), trusted: m.Node == trusted})
		}
	})
	return readings
}

// judge returns a verdict for each reading. It also returns the reference, which is the reading that the others are
// judged against: a reading of the majority, or else the trusted one, or else the first complete one. The reference is
// nil if no reading is complete.
func judge(readings []*reading) (verdicts []Verdict, reference *reading) {
	reference, isMajority := referenceOf(readings)
	disagree := slices.ContainsFunc(readings, func(a *reading) bool { return a.differsFrom(reference) })
	decided := isMajority || disagree && reference.winsDisputes()
	for _, a := range readings {
		v := Verdict{Member: a.member}
		switch {
		case a.err != nil:
			v.Reason = a.err.Error()
			v.NeedsCopy = a.needsCopy()
		case !a.isComplete() && !a.differsFrom(reference):
			v.Finding = Unreadable
		case decided && a.equals(reference):
			v.Finding = Equal
		case decided:
			v.Finding = Different
		case disagree:
			v.Finding = Disputed
		default:
			v.Reason = "no majority of the replicas could be read"
		}
		verdicts = append(verdicts, v)
	}
	return verdicts, reference
}

// referenceOf returns the reading that the others are judged against, as described at judge, and whether a majority of
// the voters agrees with it.
func referenceOf(readings []*reading) (reference *reading, isMajority bool) {
	for _, a := range readings {
		voters, equalVoters := 0, 0
		for _, b := range readings {
			if b.isVoter {
				voters++
			}
			if b.isVoter && a.equals(b) {
				equalVoters++
			}
		}
		if equalVoters > voters/2 && !a.isInDoubt(readings) {
			return a, true
		}
		if reference == nil && a.isComplete() || a.winsDisputes() {
			reference = a
		}
	}
	return reference, false
}

// skipUnreadable returns the key at which a comparison continues if no replica could complete its read. That is the end
// of the unreadable range at which this replica stopped.
func (r *replica) skipUnreadable(readings []*reading, keys statestore.KeyRange) (next []byte, err error) {
	i := slices.IndexFunc(readings, r.isLocal)
	switch {
	case i < 0:
		return nil, &NotLeaderError{Group: r.key.Group}
	case errors.Is(readings[i].err, errHalted):
		return nil, fmt.Errorf("group %d: %w", r.key.Group, ErrDamaged)
	case readings[i].err != nil:
		return nil, fmt.Errorf("group %d: %w: %w", r.key.Group, ErrNoQuorum, readings[i].err)
	}
	for _, badRange := range r.state.Unreadable() {
		switch {
		case badRange.Hi == nil, keys.Hi != nil && bytes.Compare(badRange.Hi, keys.Hi) >= 0:
			return nil, nil
		case bytes.Compare(badRange.Hi, readings[i].piece.Next) > 0:
			return badRange.Hi, nil
		}
	}
	return nil, fmt.Errorf("group %d: %w", r.key.Group, ErrDamaged)
}
