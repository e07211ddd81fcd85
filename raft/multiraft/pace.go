package multiraft

import (
	"context"
	"slices"
	"time"

	"github.com/flotilla-kv/flotilla/internal/flow/pace"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/multiraft/internal/repair"
	"github.com/flotilla-kv/flotilla/raft/transport"
)

// Comparisons of replicas, and snapshots that repair nothing, are background work. This file paces (rate-limits) them with
// Options.Pacer, so that they do not slow clients down, and decides when they are too urgent for that.

const (
	// A paced comparison takes a range that the slowest replica can read in 1/pacedPiecesPerSecond of a second, but at
	// least pacedPieceBytesMin. A replica that took much longer than the others would not count as checked.
	pacedPiecesPerSecond = 4
	pacedPieceBytesMin   = 1 << 20
	// piecePausesMax is the time after which the read of a piece (one key range of a comparison) no longer pauses.
	piecePausesMax = time.Second

	// safeVoters is the number of voters with which a group survives the loss of a node.
	safeVoters = 3
	// urgencyCheckInterval is how often a transfer checks whether it may still pause.
	urgencyCheckInterval = time.Second
	// A transfer stops pausing while the log that has gathered behind it exceeds both backlogBytesFree and the bytes
	// sent so far, divided by hurryDivisor. That log takes disk space, and cannot be paced when the learner catches up.
	hurryDivisor = 2
)

// pacedPieceBytes returns how much each replica reads in one step of a paced comparison.
func (rs *readers) pacedPieceBytes() int64 {
	h := rs.h
	var others []raft.NodeID
	for _, s := range rs.sources {
		if s.Member.Node != h.opts.Self {
			others = append(others, s.Member.Node)
		}
	}
	limit := int64(h.opts.Pacer.Limit(pace.NotACopy, others...))
	if limit == 0 {
		return h.opts.Limits.CompareBytes
	}
	return min(max(limit/pacedPiecesPerSecond, pacedPieceBytesMin), h.opts.Limits.CompareBytes)
}

// newPieceScan returns what paces the read of a piece, from a view that was opened at the given time. The reads of a
// long-lived view do not pause if the outdated files that it keeps could fill the disk.
func (h *Host) newPieceScan(ctx context.Context, req transport.PieceRequest, openedAt time.Time) *pace.Scan {
	o := &h.opts
	mustHurry := h.now().Sub(openedAt) > viewIdleMax && h.lacksRoom()
	if !req.Paced || o.Pacer == nil || mustHurry {
		return new(pace.Scan)
	}
	scan, deadline := o.Pacer.NewScan(ctx, pace.NotACopy), o.Clock().Add(piecePausesMax)
	scan.IsUrgent = func() bool { return o.Clock().After(deadline) }
	return scan
}

// isUrgent reports whether a snapshot never pauses, whatever state its group is in.
func (req *sendRequest) isUrgent() bool {
	return req.forRepair || req.isForVoter() || req.r.key.Group == raft.ConfigGroup
}

// isUrgentWaiting reports whether an urgent snapshot waits for the end of another one.
func (s *snapshotSender) isUrgentWaiting() bool {
	now := s.h.now()
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.ContainsFunc(s.waiting, func(req sendRequest) bool { return req.isUrgent() && s.canBegin(&req, now) })
}

// isPaced reports whether a snapshot, and the reads that check it, may pause for clients. A worker must not call it.
func (req *sendRequest) isPaced() (isPaced bool) {
	r, o := req.r, &req.r.worker.h.opts
	if o.Pacer == nil || req.isUrgent() || r.worker.h.snapshotSender.isUrgentWaiting() {
		return false
	}
	votersWanted := safeVoters
	if o.VotersWanted != nil {
		votersWanted = o.VotersWanted()
	}
	r.worker.run(func() { isPaced = r.phase == running && !needsRepair(r.group(), votersWanted) })
	return isPaced
}

// paceCheck runs a read that checks a copy. The replicas pace such reads as ordinary background work, which may be slower
// than the minimum rate for copying a replica. In that case they are told not to pause, and the leader pauses at that
// minimum rate instead.
func (r *replica) paceCheck(ctx context.Context, mayPause bool, read func(isPaced bool) (bytes int64)) {
	pacer := r.worker.h.opts.Pacer
	isHurried := mayPause && pacer.IsRaised(pace.Checking, *r.voters.Load()...)
	bytes := read(mayPause && !isHurried)
	if isHurried {
		_ = pacer.Spend(ctx, pace.Checking, pace.Cost(bytes)) // The caller notices by itself that ctx has ended.
	}
}

// needsRepair reports whether a group is short of healthy replicas, so that a learner restores its redundancy.
func needsRepair(g repair.Group, votersWanted int) bool {
	voters := g.Status.Membership.Voters
	isDown := func(m raft.Member) bool { return !g.Alive[m.Node] }
	isDamaged := func(p raft.ProgressStatus) bool { return p.Damage != raft.Whole }
	return len(voters) < min(votersWanted, safeVoters) || slices.ContainsFunc(voters, isDown) ||
		g.Damage != raft.Whole || slices.ContainsFunc(g.Status.Progress, isDamaged)
}

// transferPace makes the snapshot for a learner pause for the clients of its sender and of its receiver.
type transferPace struct {
	request *sendRequest
	// mayPause is the result of the check at checkedAt.
	mayPause  bool
	checkedAt time.Time
	// logBytes is the size of the group's log at checkedAt, and backlogBytes is how much it has grown since the first
	// check.
	logBytes, backlogBytes int64
}

// spend charges a chunk to the pacer, and may pause. The argument sentBytes is the size of all chunks so far.
func (p *transferPace) spend(ctx context.Context, chunkBytes int, sentBytes int64) error {
	h := p.request.r.worker.h
	if h.opts.Pacer == nil {
		return nil
	}
	if now := h.now(); now.Sub(p.checkedAt) >= urgencyCheckInterval {
		logBytes := h.opts.Log.Sizes()[p.request.r.key]
		if !p.checkedAt.IsZero() {
			p.backlogBytes += max(0, logBytes-p.logBytes)
		}
		p.logBytes, p.checkedAt = logBytes, now
		p.mayPause = p.hasRoom(sentBytes) && p.request.isPaced()
	}
	if !p.mayPause {
		return nil
	}
	return h.opts.Pacer.Spend(ctx, pace.SendingReplica, pace.Stream(chunkBytes), p.request.to.Node)
}

// hasRoom reports whether the sender can afford what the transfer keeps on its disk: the log behind the snapshot, and the
// files that the state store had when it began.
func (p *transferPace) hasRoom(sentBytes int64) bool {
	h := p.request.r.worker.h
	if h.lacksRoom() {
		return false
	}
	backlogBytesMax := min(max(backlogBytesFree, sentBytes/hurryDivisor), h.opts.Limits.LogKeepBytes/parkedLogDivisor)
	return p.backlogBytes <= backlogBytesMax
}

// lacksRoom reports whether work that keeps old files of the state store should end as soon as it can.
func (h *Host) lacksRoom() bool { return h.trimmer.diskFull.Load() || h.pinsTooMuch() }

func (h *Host) pinsTooMuch() bool { return h.opts.PinsTooMuch != nil && h.opts.PinsTooMuch() }
