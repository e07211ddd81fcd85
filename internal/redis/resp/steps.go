package resp

import (
	"cmp"
	"context"
	"slices"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/flow/admit"
	"github.com/flotilla-kv/flotilla/internal/protocol/limits"
	"github.com/flotilla-kv/flotilla/internal/protocol/refusals"
	"github.com/flotilla-kv/flotilla/internal/protocol/wire"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// Some commands need one response to build their next request, or query all shards. They are rare, so the connection's
// reading goroutine runs them synchronously, step by step, after all earlier commands have completed. Their requests still
// use the connection's lane, which keeps requests in order, because the outcome of an earlier command may be unknown.

// stepTimeMin is the timeout of a step if earlier steps have used up the command's time.
const stepTimeMin = 20 * time.Millisecond

// waitForAnswers waits until all earlier commands have completed. It returns false if the connection was abandoned.
func (j *job) waitForAnswers() bool {
	return j.c.pipe.waitForAnswers() || j.failed(errGivenUp)
}

const errGivenUp = notApplied + "the connection is being closed"

// runRequests runs requests concurrently. If any fails, it sets the first error as the reply and returns false. A response
// for which there is no memory is dropped, and its request is repeated once the memory has been reserved.
func (j *job) runRequests(requests []*flotillav1.Request) ([]*flotillav1.Response, bool) {
	if j.c.input.startAhead() {
		// Reading ahead detects a client that disconnects.
		defer j.c.input.stopAhead()
	}
	owner := j.c.owner
	j.hasMetOutage = false
	done := make(chan *step, len(requests))
	steps := make([]step, len(requests))
	for i, req := range requests {
		s := &steps[i]
		*s = step{pipe: j.c.pipe, done: done, isScan: j.is("scan")}
		s.attempt = attempt{lane: s.pipe.lane, req: req, owner: s, client: owner, isRead: !slices.ContainsFunc(req.Ops, wire.IsWrite)}
		s.offer = j.c.server.pool.offer(!s.attempt.isRead)
		s.start(max(s.offer, owner.Allowance()))
	}
	fault := ""
	totalBytes := 0
	for range requests {
		select {
		case s := <-done:
			fault = cmp.Or(fault, s.fault)
			j.snapshotErr = cmp.Or(j.snapshotErr, s.snapshotErr)
			j.mayHaveRun = j.mayHaveRun || s.fault == "" || leavesOutcomeOpen(s.fault)
			size := s.resp.SizeVT()
			totalBytes += size
			if s.attempt.isRead && totalBytes > owner.Allowance() && size > replyLimitFor(0) && !owner.Fits(size) {
				s.resp = nil
				s.droppedBytes = size
			}
		case <-j.c.gone:
			j.mayHaveRun = true
			return nil, j.failed(errGivenUp)
		}
	}
	responses := make([]*flotillav1.Response, len(requests))
	for i := range steps {
		for fault == "" && steps[i].droppedBytes > 0 {
			fault = j.reread(&steps[i])
		}
		if fault != "" {
			j.hasMetOutage = hasOnlyOutages(steps)
			return nil, j.failed(fault)
		}
		responses[i] = steps[i].resp
	}
	return responses, true
}

// hasOnlyOutages reports whether some steps have failed, and all of them because of an outage.
func hasOnlyOutages(steps []step) bool {
	hasOutage := false
	for i := range steps {
		if steps[i].fault != "" && !steps[i].isOutage {
			return false
		}
		hasOutage = hasOutage || steps[i].isOutage
	}
	return hasOutage
}

// reread waits for memory, and then retries a step whose response was dropped.
func (j *job) reread(s *step) (fault string) {
	reservation, fault := j.awaitReplyMemory(s.droppedBytes)
	if fault != "" {
		return fault
	}
	defer reservation.End()
	s.start(replyLimitFor(s.droppedBytes))
	select {
	case <-s.done:
		j.snapshotErr = s.snapshotErr
		return s.fault
	case <-j.c.gone:
		return errGivenUp
	}
}

// awaitReplyMemory waits until admission control reserves memory for a reply of the given size.
func (j *job) awaitReplyMemory(size int) (_ *admit.Reservation, fault string) {
	j.c.pipe.endGrants()
	ctx, cancel := context.WithTimeout(context.Background(), memoryWaitMax)
	defer cancel()
	reservation, err := j.c.owner.Take(ctx, size*admit.ReplyCopies)
	if err != nil {
		return nil, refusalText(err)
	}
	return reservation, ""
}

// step is one request of runRequests.
type step struct {
	// snapshotErr is set if the request has to be sent again with another snapshot.
	snapshotErr error
	pipe        *pipe
	attempt     attempt
	resp        *flotillav1.Response
	fault       string
	done        chan *step
	// isScan is true for a request of SCAN, and isOutage if the fault may pass; see scanoutage.go.
	isScan, isOutage bool
	// offer is the response size limit from pool.offer. droppedBytes is the size of a response that was dropped.
	offer, droppedBytes int
}

// start submits the request. replyBytesMax limits the size of the response.
func (s *step) start(replyBytesMax int) {
	s.attempt.req.ReplyBytes = uint64(replyBytesMax)
	limit := max(s.pipe.timeLeft(s.shards()), stepTimeMin)
	if s.isScan {
		limit = min(limit, scanWait)
	}
	s.attempt.start(limit + limits.ExtraTime(s.droppedBytes))
}

func (s *step) shards() []shardmap.ShardID {
	return []shardmap.ShardID{shardmap.ShardID(s.attempt.req.Shard)}
}

func (s *step) answered(resp *flotillav1.Response, err error) {
	s.pipe.replies.pool.withdraw(s.offer)
	s.offer = 0
	s.droppedBytes = int(resp.GetNeedBytes())
	if s.droppedBytes > 0 {
		s.done <- s
		return
	}
	if code := answerCode(resp, err); !s.attempt.wasDropped(resp, code) {
		s.pipe.recordOutcome(s.shards(), code)
	}
	s.resp = resp
	s.fault = faultText(resp, err)
	if kind := refusals.Of(err); kind == refusals.Changed || kind == refusals.ViewLost {
		s.snapshotErr = err
	}
	s.isOutage = s.fault != "" && isOutage(s.pipe.cluster.backend.Map(), s.shards()[0], resp, err)
	if s.fault == "" && len(resp.Results) != len(s.attempt.req.Ops) {
		s.fault = errBadResponse
	}
	s.done <- s
}
