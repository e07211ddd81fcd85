package client

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"go.opentelemetry.io/otel/trace"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/protocol/limits"
	"github.com/flotilla-kv/flotilla/internal/protocol/wire"
	"github.com/flotilla-kv/flotilla/internal/routing"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// MultiGet reads any number of keys as of one moment, so the results have each transaction whole or not at all. They are
// in the order of the keys. A key that does not exist has the error ErrNotFound in its result. The call fails if a group
// is down, or a key is denied.
//
// Up to 256 keys may take a second request to each group, and need the leaders even with [Follower]. If they keep
// changing, the read locks them for a moment. A larger read takes no locks, and then has the guarantees of [Client.View].
//
// With [NoSnapshot] or [Stale], and below feature level 9, each key is read on its own. If some requests fail, their keys
// have the error in their results, and MultiGet returns an error as well.
func (c *Client) MultiGet(ctx context.Context, keys []string, options ...ReadOption) ([]OpResult, error) {
	c.mistakeLog.warn("MultiGet", readMistakes(options)...)
	ops := make([]Op, len(keys))
	for i, key := range keys {
		ops[i] = GetOp(key)
	}
	return c.batch(ctx, "multiget", ops, options, true /* isMultiGet */)
}

// Batch runs many operations in parallel. The results are in the order of the operations.
// Operations on keys of the same shard take effect in order, except for commands (CommandOp) that
// also have keys in other shards.
//
// A batch is not atomic: use Txn for that. An operation that fails has the error in its result, and
// the others take effect. Batch then returns an error as well as the results. That is an *OpError,
// unless a whole request has failed. A false condition, and a GetOp of a key that holds no string,
// show only in the results.
func (c *Client) Batch(ctx context.Context, ops ...Op) ([]OpResult, error) {
	c.mistakeLog.warnOfOps("Batch", ops)
	return c.batch(ctx, "batch", ops, nil, false /* isMultiGet */)
}

func (c *Client) batch(ctx context.Context, method string, ops []Op, options []ReadOption, isMultiGet bool) (results []OpResult, err error) {
	if c.options.Tracer != nil {
		var span trace.Span
		ctx, span = c.startSpan(ctx, strings.ToUpper(method))
		defer func() { endSpan(span, err) }()
	}
	if err := opsError(ops); err != nil {
		return nil, fmt.Errorf("%s: %w", method, err)
	}
	m, err := c.WaitMap(ctx)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", method, err)
	}
	results = make([]OpResult, len(ops))
	var requests int
	var failures []error
	switch {
	case c.snapshot != nil:
		requests, failures = c.runParts(ctx, spreadGets(c, wireOps(ops), spreadKeysMax), options, ops, results)
	case isMultiGet && len(ops) > 1 && needsSnapshot(c, m, options):
		requests, failures = getTogether(ctx, c, options, ops, results)
	default:
		requests, failures = c.runParts(ctx, splitBatch(ops, c.database, m.Sharding()), options, ops, results)
	}
	switch {
	case len(failures) == 0:
	case requests == 1:
		return results, fmt.Errorf("%s: %w", method, failures[0])
	default:
		return results, fmt.Errorf("%s: %d of %d requests failed, the first with: %w", method, len(failures), requests, failures[0])
	}
	for i, r := range results {
		isAnswer := ops[i].wire.GetGet() != nil || errors.Is(r.Err, ErrConditionFailed) || errors.Is(r.Err, ErrNotFound)
		if r.Err != nil && !isAnswer {
			return results, fmt.Errorf("%s: %w", method, &OpError{Index: i, Key: r.Item.Key, Err: r.Err})
		}
	}
	return results, nil
}

// getTogether is runParts for gets that must see one moment.
func getTogether(ctx context.Context, c *Client, options []ReadOption, ops []Op, results []OpResult) (requestCount int, failures []error) {
	all := &batchPart{positions: make([]int, len(ops)), wireOps: wireOps(ops)}
	for i := range ops {
		all.positions[i] = i
	}
	var a answer
	if len(ops) <= lockedKeysMax {
		a.response, a.err = c.call(ctx, &pendingCall{call: routing.Call{Request: readRequest(options, all.wireOps...)}})
	}
	if len(ops) > lockedKeysMax || mayBeDueToOneKey(a.err) {
		a.err = readTogether(ctx, c, scopeOfGets(c, all.wireOps), func(at *Client) error {
			requestCount, failures = at.runParts(ctx, spreadGets(at, all.wireOps, spreadKeysMax), options, ops, results)
			if i := slices.IndexFunc(failures, func(err error) bool { return !mayBeDueToOneKey(err) }); i >= 0 {
				return failures[i]
			}
			return nil
		})
		if a.err == nil {
			return requestCount, failures
		}
	}
	if err := all.fill(results, ops, a); err != nil {
		return 1, []error{err}
	}
	return 1, nil
}

// runParts sends the parts of a batch. If a part is refused, its values may be too large in total, or one of its shards
// may be in quarantine, so its operations are retried one by one. runParts returns the number of requests and the errors
// of those that failed.
func (c *Client) runParts(ctx context.Context, parts []*batchPart, options []ReadOption, ops []Op, results []OpResult) (requestCount int, failures []error) {
	requests := make([]*flotillav1.Request, len(parts))
	for i, part := range parts {
		requests[i] = readRequest(options, part.wireOps...)
		requests[i].Spread = part.isSpread
	}
	for i, a := range c.doAll(ctx, requests) {
		part := parts[i]
		if len(part.positions) > 1 && mayBeDueToOneKey(a.err) && !errors.Is(a.err, ErrUnknownOutcome) && part.canRetryAfter(parts[i+1:]) {
			n, partFailures := c.runParts(ctx, part.splitByOp(), options, ops, results)
			requestCount += n
			failures = append(failures, partFailures...)
			continue
		}
		requestCount++
		if err := part.fill(results, ops, a); err != nil {
			failures = append(failures, err)
		}
	}
	return requestCount, failures
}

// batchPart is one request of a batch. Its operations are on one shard, unless it is spread.
type batchPart struct {
	shard shardmap.ShardID
	// isSpread is true if the operations are gets in several shards of one group.
	isSpread bool
	// positions holds the position of each operation in the batch.
	positions []int
	wireOps   []*flotillav1.Op
	// valueCount counts the operations that may return a value.
	valueCount int
	bytes      int
	// hasCommands is true if the operations are Redis commands, which cannot share a request with other operations.
	hasCommands bool
	// mayWrite is true if the part has an operation other than a Get.
	mayWrite bool
}

// canRetryAfter reports whether p can be retried although the parts that follow it in the batch have already run. It
// cannot if a later part is for the same shard and one of the two may write, because the retry would reorder them.
func (p *batchPart) canRetryAfter(laterParts []*batchPart) bool {
	return !slices.ContainsFunc(laterParts, func(l *batchPart) bool { return l.shard == p.shard && (l.mayWrite || p.mayWrite) })
}

// splitByOp returns a part for each operation.
func (p *batchPart) splitByOp() []*batchPart {
	parts := make([]*batchPart, len(p.positions))
	for i := range parts {
		parts[i] = &batchPart{shard: p.shard, positions: p.positions[i : i+1], wireOps: p.wireOps[i : i+1]}
	}
	return parts
}

// splitBatch distributes ops over requests. It keeps their order within a shard.
func splitBatch(ops []Op, database int, sharding shardmap.Sharding) []*batchPart {
	var parts []*batchPart
	lastParts := make(map[shardmap.ShardID]*batchPart)
	for i, op := range ops {
		shard, isCrossShard := op.shard(database, sharding)
		part := lastParts[shard]
		isCommand := op.wire.GetRun() != nil
		valueCount := valueCountOf(op.wire)
		bytes := wire.OpBytes(op.wire)
		if part == nil || isCrossShard || part.hasCommands != isCommand || len(part.positions) >= limits.MergedOpsMax || part.valueCount+valueCount > limits.MergedValuesMax || part.bytes+bytes > limits.MergedBytesMax {
			part = &batchPart{shard: shard, hasCommands: isCommand}
			parts = append(parts, part)
			if !isCrossShard {
				lastParts[shard] = part
			}
		}
		part.positions = append(part.positions, i)
		part.wireOps = append(part.wireOps, op.wire)
		part.valueCount += valueCount
		part.bytes += bytes
		part.mayWrite = part.mayWrite || op.wire.GetGet() == nil
	}
	return parts
}

// valueCountOf returns 1 if the result of op may contain a value, and 0 otherwise.
func valueCountOf(op *flotillav1.Op) int {
	switch o := op.GetOp().(type) {
	case *flotillav1.Op_Get, *flotillav1.Op_Run:
		return 1
	case *flotillav1.Op_Put:
		if o.Put.GetPrevious() || o.Put.GetCondition() != flotillav1.Put_ALWAYS {
			return 1
		}
	case *flotillav1.Op_Delete:
		if o.Delete.GetPrevious() {
			return 1
		}
	}
	return 0
}

// fill copies the results of a part to their positions in the batch.
func (p *batchPart) fill(results []OpResult, ops []Op, a answer) error {
	if a.err == nil && len(a.response.GetResults()) != len(p.positions) {
		a.err = fmt.Errorf("%w: got %d results for %d operations", ErrInternal, len(a.response.GetResults()), len(p.positions))
	}
	for i, position := range p.positions {
		if a.err != nil {
			results[position] = OpResult{Item: Item{Key: ops[position].key}, Err: a.err}
			continue
		}
		results[position] = opResult(ops[position], a.response.GetResults()[i])
	}
	return a.err
}

// doAll sends requests and waits for all responses or the end of the context. Requests to the same shard take effect in
// order. They share connections, so their default deadline is based on their total size.
func (c *Client) doAll(ctx context.Context, requests []*flotillav1.Request) []answer {
	if c.snapshot != nil {
		return c.doAllIn(ctx, nil, requests) // They only read.
	}
	return c.doAllIn(ctx, new(routing.Lane), requests)
}

// doAllIn is doAll with a given lane, or without an order if that is nil. Request.TimeoutMs may shorten a deadline.
func (c *Client) doAllIn(ctx context.Context, lane *routing.Lane, requests []*flotillav1.Request) []answer {
	answers := make([]answer, len(requests))
	calls := make([]*pendingCall, 0, len(requests))
	totalBytes := 0
	for _, q := range requests {
		totalBytes += requestBytes(q)
	}
	due := c.deadlineOf(ctx, totalBytes)
	var unanswered sync.WaitGroup
	for i, q := range requests {
		q, bytes, err := c.prepare(ctx, q)
		if err == nil {
			err = c.enterGate(ctx, bytes, due)
		}
		if err != nil {
			answers[i].err = err
			continue
		}
		unanswered.Add(1)
		p := &pendingCall{done: func(r *flotillav1.Response, err error) {
			answers[i] = answer{r, err}
			unanswered.Done()
		}}
		p.call = routing.Call{Request: q, Lane: lane}
		calls = append(calls, p)
		c.start(p, bytes, due.within(c.options.Clock(), q.TimeoutMs))
	}
	stop := context.AfterFunc(ctx, func() { c.cancelAll(ctx, calls) })
	unanswered.Wait()
	stop()
	return answers
}

// cancelAll ends calls whose context has ended.
func (c *Client) cancelAll(ctx context.Context, calls []*pendingCall) {
	reason := cancelReason(ctx)
	c.step(func(r *routing.Router, now time.Time) {
		for _, p := range calls {
			r.Cancel(now, &p.call, reason)
		}
	})
}

func cancelReason(ctx context.Context) routing.Reason {
	if errors.Is(ctx.Err(), context.DeadlineExceeded) {
		return routing.ReasonDeadline
	}
	return routing.ReasonCancelled
}
