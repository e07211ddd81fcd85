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

// target says what a check covers. If node is 0, the check compares the replicas of the group. Otherwise it reads that
// node's files for the group, or all its files if group is 0.
type target struct{ node, group uint64 }

// check is one task of "flotilla verify": a node reads its files, or a group compares its replicas. It may take several
// attempts, and holds the outcome of the latest.
type check struct {
	target
	// trustedNode is the node whose replica wins if no majority agrees, or 0. It comes from Options.TrustedNode.
	trustedNode uint64
	// estimatedBytes is the expected number of bytes, used for progress until the node reports a total.
	estimatedBytes int64
	lastProgress   *flotillav1.CheckProgress
	err            error
	// isDue is true if the check has to run, or to run again.
	isDue bool
	// missedNodes lists the nodes that the latest attempt could not check. noteReplica clears it, so that skipIfFutile
	// does not skip a check that has to prove a repair.
	missedNodes []uint64
	// newNodes lists the nodes whose replicas the latest attempt could not check, and did not have to, because they were not
	// voters yet when it began.
	newNodes []uint64
	// took is the duration of the latest attempt.
	took time.Duration
	// missCount counts the attempts that could not check something, and findCount counts those that found damage.
	missCount, findCount int
}

func (c *check) run(ctx context.Context, v flotillav1.VerifierClient, progress func(*flotillav1.CheckProgress)) {
	defer func(began time.Time) { c.took = time.Since(began) }(time.Now())
	var stream grpc.ServerStreamingClient[flotillav1.CheckProgress]
	if c.node == 0 {
		stream, c.err = v.CompareGroup(ctx, &flotillav1.CompareGroupRequest{Group: c.group, TrustedNode: c.trustedNode})
	} else {
		stream, c.err = v.CheckFiles(ctx, &flotillav1.CheckFilesRequest{NodeId: c.node, Group: c.group})
	}
	for c.lastProgress = nil; c.err == nil; {
		var p *flotillav1.CheckProgress
		if p, c.err = stream.Recv(); c.err == nil {
			c.lastProgress = p
			progress(p)
		}
	}
	if errors.Is(c.err, io.EOF) && c.lastProgress != nil {
		c.err = nil
	}
}

// runAll runs checks, with the given parallelism. Each check keeps its own error. runAll fails only if ctx ends, or
// the caller lacks the rights.
func (r *run) runAll(ctx context.Context, phase Phase, checks []*check, parallelism int) error {
	if len(checks) == 0 {
		return nil
	}
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	sum := Progress{Phase: phase, Total: len(checks)}
	queue := make(chan *check, len(checks))
	for _, c := range checks {
		sum.BytesTotal += c.estimatedBytes
		queue <- c
	}
	close(queue)
	r.Progress(sum)
	increments := make(chan Progress)
	var workers sync.WaitGroup
	for range min(parallelism, len(checks)) {
		workers.Go(func() {
			for c := range queue {
				if ctx.Err() != nil {
					return
				}
				c.runCounted(ctx, r.servers.verifier(), increments)
				if isRefusal(c.err) {
					cancel(c.err)
				}
			}
		})
	}
	go func() {
		workers.Wait()
		close(increments)
	}()
	for increment := range increments {
		sum.Done += increment.Done
		sum.Bytes += increment.Bytes
		sum.BytesTotal += increment.BytesTotal
		r.Progress(sum)
	}
	return context.Cause(ctx)
}

// runCounted runs a check, and sends its progress to the channel as increments.
func (c *check) runCounted(ctx context.Context, v flotillav1.VerifierClient, increments chan<- Progress) {
	done := int64(0)
	total := c.estimatedBytes
	c.run(ctx, v, func(p *flotillav1.CheckProgress) {
		expected := p.BytesTotal
		if expected == 0 {
			expected = max(total, p.BytesDone)
		}
		increments <- Progress{Bytes: p.BytesDone - done, BytesTotal: expected - total}
		done = p.BytesDone
		total = expected
	})
	increments <- Progress{Done: 1, BytesTotal: done - total}
}
