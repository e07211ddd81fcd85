package multiraft

import (
	"errors"
	"slices"
	"time"

	"github.com/flotilla-kv/flotilla/raft"
)

// ReadOptions say where a read index may come from.
type ReadOptions struct {
	// Follower allows reads at a follower. The follower asks the leader for the index, and waits until it has applied
	// that index.
	Follower bool
	// Stale, if not 0, allows reusing an earlier read index that was requested at most this long ago and is applied on
	// this node. If there is no such index, the read proceeds according to the other fields.
	Stale time.Duration
	// Prompt makes the read fail with ErrNotLeader instead of waiting if this replica is far behind the read index.
	Prompt bool
}

// ReadIndex calls done with an index that is applied here and includes everything that was
// committed when ReadIndex was called. A read of the state after that is linearizable, or as old as
// opt.Stale allows. The rules for the callback are the same as in Propose.
func (h *Host) ReadIndex(g raft.GroupID, opt ReadOptions, done func(raft.Index, error)) {
	r, ok := h.find(g)
	if !ok {
		done(0, ErrNoGroup)
		return
	}
	now := h.now()
	if opt.Stale > 0 {
		if index, ok := r.recentIndex(now, opt.Stale); ok {
			done(index, nil)
			return
		}
	}
	rd := read{r: r, opt: opt, done: done, since: now}
	if h.reads.Add(1) > h.opts.Limits.ReadsMax {
		h.stats.busy.Add(1)
		h.answerRead(rd, 0, ErrBusy)
		return
	}
	if !r.worker.inbox.read(rd) {
		h.answerRead(rd, 0, ErrStopped)
	}
}

// promptLag is the number of entries by which a replica may lag before it refuses reads with ReadOptions.Prompt. Under
// load, a replica always lags a little.
const promptLag = 64

// confirmedIndex is a read index that stale reads can reuse. It covers every write that was acknowledged before
// requestedAt, by this node's clock.
//
// That time is when the index was requested, not when the response arrived. A heartbeat cannot refresh it, because the
// heartbeat may have been delayed or may come from a deposed leader. Nor is a sleeping replica known to be current: it
// and its leader may be partitioned from a majority that has moved on.
type confirmedIndex struct {
	index       raft.Index
	requestedAt time.Time
	// wallMs is requestedAt on the wall clock, in Unix milliseconds.
	wallMs int64
}

// recentIndex returns the last confirmed index, and whether it is applied and no older than the given bound.
func (r *replica) recentIndex(now time.Time, bound time.Duration) (raft.Index, bool) {
	last := r.confirmedIndex.Load()
	if last == nil {
		return 0, false
	}
	// The monotonic clock stops while the machine is suspended, and the wall clock can be set back. So use the larger
	// of the two ages.
	age := max(now.Sub(last.requestedAt), time.Duration(now.UnixMilli()-last.wallMs)*time.Millisecond)
	return last.index, age <= bound && r.apply.appliedIndex() >= last.index
}

// read is a ReadIndex that is not answered yet.
type read struct {
	r    *replica
	opt  ReadOptions
	done func(raft.Index, error)
	// since is when ReadIndex was called.
	since time.Time
}

// indexRequest asks the core for a read index. All reads that were queued together share it. The core answers each
// request, possibly with a refusal.
type indexRequest struct {
	id          uint64
	requestedAt time.Time
	reads       []read
}

// indexRequests holds the unanswered requests, oldest first.
type indexRequests struct {
	nextID  uint64
	pending []indexRequest
	pace    readPace
	// heldUntil is zero unless the replica is in worker.heldReads.
	heldUntil time.Time
}

func (rs *indexRequests) len() int { return len(rs.pending) }

// remove removes and returns the request with this id.
func (rs *indexRequests) remove(id uint64) (indexRequest, bool) {
	i := slices.IndexFunc(rs.pending, func(r indexRequest) bool { return r.id == id })
	if i < 0 {
		return indexRequest{}, false
	}
	request := rs.pending[i]
	rs.pending = slices.Delete(rs.pending, i, i+1)
	return request, true
}

// expire removes and returns the reads that have waited since before the cutoff time.
func (rs *indexRequests) expire(cutoff time.Time) (late []read) {
	for i := range rs.pending {
		var expired []read
		expired, rs.pending[i].reads = splitLate(rs.pending[i].reads, cutoff)
		late = append(late, expired...)
	}
	rs.pending = slices.DeleteFunc(rs.pending, func(r indexRequest) bool { return len(r.reads) == 0 })
	return late
}

func (rs *indexRequests) drain() (reads []read) {
	for _, r := range rs.pending {
		reads = append(reads, r.reads...)
	}
	rs.pending = nil
	return reads
}

// requestIndex requests one index for all reads that have arrived since the last turn.
func (r *replica) requestIndex() {
	if len(r.queuedReads) == 0 || r.holdReads() || r.awaitsSuccessor() {
		return
	}
	reads := r.queuedReads
	r.queuedReads = nil
	if r.core.Role() != raft.Leader {
		reads = r.refuseReads(reads, func(rd *read) bool { return !rd.opt.Follower })
	}
	if len(reads) == 0 {
		return
	}
	// This branch exists only in a deliberately broken build, which tests use to prove that wrong reads are detected.
	if wrongReads {
		r.worker.h.answerReads(reads, 0, nil)
		return
	}
	r.indexRequests.nextID++
	err := r.core.ReadIndex(r.indexRequests.nextID)
	switch {
	case err == nil:
		r.indexRequests.pending = append(r.indexRequests.pending, indexRequest{r.indexRequests.nextID, r.worker.now, reads})
	case errors.Is(err, raft.ErrReadsFull):
		r.worker.h.answerReads(reads, 0, ErrBusy)
	default:
		r.worker.h.answerReads(reads, 0, r.notLeader())
	}
}

// holdReads reports whether it is too early for another request; see readpace.go.
func (r *replica) holdReads() bool {
	rs := &r.indexRequests
	if len(rs.pending) == 0 {
		return false
	}
	dueAt := rs.pending[len(rs.pending)-1].requestedAt.Add(rs.pace.gap())
	isEarly := r.worker.now.Before(dueAt)
	if isEarly && rs.pace.isLongLink() {
		r.worker.heldReads.add(r, dueAt)
	}
	return isEarly
}

// refuseReads answers the reads that match with a *NotLeaderError and returns the others.
func (r *replica) refuseReads(reads []read, match func(*read) bool) (kept []read) {
	for i := range reads {
		if match(&reads[i]) {
			r.worker.h.answerRead(reads[i], 0, r.notLeader())
		} else {
			kept = append(kept, reads[i])
		}
	}
	return kept
}

// indexAnswered passes the core's answer to the reads that share the request.
func (r *replica) indexAnswered(rs raft.ReadState) {
	request, ok := r.indexRequests.remove(rs.ID)
	if !ok {
		// The response is a duplicate, or all reads of the request have timed out.
		return
	}
	if len(r.queuedReads) > 0 {
		// The queued reads were held back for this response. The next turn requests their index.
		r.worker.unfinished = append(r.worker.unfinished, r)
	}
	reads := request.reads
	if rs.OK && rs.Index > r.apply.appliedIndex()+promptLag {
		reads = r.refuseReads(reads, func(rd *read) bool { return rd.opt.Prompt })
	}
	if !rs.OK {
		r.worker.h.answerReads(reads, 0, r.notLeader())
		return
	}
	r.indexRequests.pace.noteAnswer(r.worker.now.Sub(request.requestedAt))
	r.confirmedIndex.Store(&confirmedIndex{rs.Index, request.requestedAt, request.requestedAt.UnixMilli()})
	if !r.outcomes.addReads(rs.Index, reads) {
		r.worker.h.answerReads(reads, rs.Index, nil)
	}
}
