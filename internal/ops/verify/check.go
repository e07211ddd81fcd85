package verify

import (
	"context"
	"errors"
	"io"
	"sync"
	"time"

	"google.golang.org/grpc"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
)

// target says what a check covers. If node is 0, the check compares the replicas of group. Otherwise it reads that
// node's files for group, or all its files if group is 0.
type target struct{ node, group uint64 }

// check is one call, with the outcome of its latest attempt.
type check struct {
	target
	// trusted is Options.Trust.
	trusted uint64
	// estimate is the expected number of bytes, used for progress until the node reports a total.
	estimate int64
	last     *flotillav1.CheckProgress
	err      error
	// due is true if the check has to run, or to run again.
	due bool
	// absent lists the nodes that the latest attempt could not check. It is nil if damage also requires a retry.
	absent []uint64
	// took is the duration of the latest attempt.
	took time.Duration
	// misses and finds count the attempts that missed something, and those that found damage.
	misses, finds int
}

func (c *check) run(ctx context.Context, v flotillav1.VerifierClient, progress func(*flotillav1.CheckProgress)) {
	defer func(began time.Time) { c.took = time.Since(began) }(time.Now())
	var stream grpc.ServerStreamingClient[flotillav1.CheckProgress]
	if c.node == 0 {
		stream, c.err = v.CompareGroup(ctx, &flotillav1.CompareGroupRequest{Group: c.group, TrustedNode: c.trusted})
	} else {
		stream, c.err = v.CheckFiles(ctx, &flotillav1.CheckFilesRequest{NodeId: c.node, Group: c.group})
	}
	for c.last = nil; c.err == nil; {
		var p *flotillav1.CheckProgress
		if p, c.err = stream.Recv(); c.err == nil {
			c.last = p
			progress(p)
		}
	}
	if errors.Is(c.err, io.EOF) && c.last != nil {
		c.err = nil
	}
}

// runAll runs checks, at most atOnce at a time. It only fails if it is cancelled or lacks the rights.
func (r *run) runAll(ctx context.Context, phase Phase, checks []*check, atOnce int) error {
	if len(checks) == 0 {
		return nil
	}
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	sum := Progress{Phase: phase, Total: len(checks)}
	queue := make(chan *check, len(checks))
	for _, c := range checks {
		sum.BytesTotal += c.estimate
		queue <- c
	}
	close(queue)
	r.Progress(sum)
	changes := make(chan Progress)
	var workers sync.WaitGroup
	for range min(atOnce, len(checks)) {
		workers.Go(func() {
			for c := range queue {
				if ctx.Err() != nil {
					return
				}
				c.runCounted(ctx, r.servers.verifier(), changes)
				if isRefusal(c.err) {
					cancel(c.err)
				}
			}
		})
	}
	go func() {
		workers.Wait()
		close(changes)
	}()
	for change := range changes {
		sum.Done += change.Done
		sum.Bytes += change.Bytes
		sum.BytesTotal += change.BytesTotal
		r.Progress(sum)
	}
	return context.Cause(ctx)
}

// runCounted runs a check, and sends its progress to changes as increments.
func (c *check) runCounted(ctx context.Context, v flotillav1.VerifierClient, changes chan<- Progress) {
	done := int64(0)
	total := c.estimate
	c.run(ctx, v, func(p *flotillav1.CheckProgress) {
		expected := p.BytesTotal
		if expected == 0 {
			expected = max(total, p.BytesDone)
		}
		changes <- Progress{Bytes: p.BytesDone - done, BytesTotal: expected - total}
		done = p.BytesDone
		total = expected
	})
	changes <- Progress{Done: 1, BytesTotal: done - total}
}
