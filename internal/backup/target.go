package backup

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv/rebuild"
)

// ClockMargin is how far a held clock stays behind the source's time at the last applied write.
const ClockMargin = time.Minute

// ChangesAtOnce limits the requests that a Writer has in flight.
const ChangesAtOnce = 32

// importBytes is extra buffer memory for the Writer of an import. Its records are not sorted by shard, so with less
// memory each request would carry only a few dozen of them.
const importBytes = 88 << 20

// Target is a cluster that is closed to clients' writes while an import or a standby's follower fills it. Its clock is held:
// it advances only as far as HoldClock allows, so that no key expires while a write that renews it is on the way. HoldClock
// may be called at any time. Calls of Clear and the lifetimes of Writers must not overlap.
type Target struct {
	*Loader
	// closedMap is a shard map with all groups that were closed.
	closedMap *shardmap.Map
	// IsComplete is true if an earlier attempt called MarkComplete. Some groups may be open, and only Open remains to be
	// called.
	IsComplete bool

	damage targetDamage
}

// CloseForImport closes an empty cluster, or continues with one that is already closed under this name. All clients may
// read, but only those created with ImportRand may write. The clock is held at clockLimit (Unix ms), unless it is
// already held at a later time.
func CloseForImport(ctx context.Context, cluster Cluster, name string, clockLimit int64) (*Target, error) {
	return CloseTarget(ctx, cluster, name, flotillav1.Closure_IMPORT, clockLimit)
}

// ImportRand returns the client.Options.Rand for a client that may write during an import.
func ImportRand(name string) func() uint64 {
	return func() uint64 { return protocol.ImportClient(name, rand.Uint64()) }
}

// CloseTarget closes a cluster for the given reason. See CloseForImport.
func CloseTarget(ctx context.Context, cluster Cluster, name string, reason flotillav1.Closure_Reason,
	clockLimit int64) (*Target, error) {
	l, m, err := NewCloser(ctx, name, cluster)
	if err != nil {
		return nil, err
	}
	l.sharding = m.Sharding()
	l.Reason = reason
	l.clockLimit = max(clockLimit, 1)
	t := &Target{Loader: l, closedMap: m}
	err = t.UpdateIsComplete(ctx)
	if t.IsComplete {
		return t, nil
	}
	if err == nil {
		t.closedMap, err = l.CloseAll(ctx, m)
	}
	if errors.Is(err, ErrRefused) {
		// Clients may have written to some groups after others were closed.
		_, _ = l.StepAll(context.WithoutCancel(ctx), m, flotillav1.CloseRequest_OPEN_EMPTY)
		return nil, fmt.Errorf("the cluster must be open and have no keys: %w", err)
	}
	if err == nil {
		err = t.HoldClock(ctx, clockLimit, UnknownLag)
	}
	return t, err
}

// CloseAll closes all groups, including any that are created meanwhile. It returns a shard map in which all data groups
// are closed. Groups created later get no shards, because closed groups give none away.
func (l *Loader) CloseAll(ctx context.Context, m *shardmap.Map) (*shardmap.Map, error) {
	for {
		if _, err := l.StepAll(ctx, m, flotillav1.CloseRequest_CLOSE); err != nil {
			return nil, err
		}
		next, err := l.cluster.Map(ctx)
		if err != nil {
			return nil, err
		}
		hasNewGroups := false
		for _, g := range next.Groups {
			_, known := m.Group(g.ID)
			hasNewGroups = hasNewGroups || !known
		}
		m = next
		if !hasNewGroups {
			return m, nil
		}
		l.mu.Lock()
		l.m = m
		l.mu.Unlock()
	}
}

// ShardCount is the number of shards of the cluster.
func (t *Target) ShardCount() int { return t.sharding.Shards }

// Sharding returns how the cluster maps keys to shards.
func (t *Target) Sharding() shardmap.Sharding { return t.sharding }

// GroupOf returns the group that has a shard.
func (t *Target) GroupOf(shard shardmap.ShardID) raft.GroupID { return t.closedMap.Shards[shard].Group }

// NextToken returns a fencing token that is higher than all that the Target has used.
func (t *Target) NextToken() uint64 { return t.tokens.next() }

// LastToken returns the highest fencing token so far.
func (t *Target) LastToken() uint64 { return t.tokens.last.Load() }

// UnknownLag is passed to HoldClock if the lag is not known. The cluster then keeps the last report. If there has been
// none, it measures the lag from now.
const UnknownLag = -time.Millisecond

// HoldClock lets the cluster's clock advance up to the given time (Unix ms), and tells the cluster how far it lags behind
// its source. The clock never goes back. HoldClock fails if the cluster is no longer closed under this name.
func (t *Target) HoldClock(ctx context.Context, clockLimit int64, lag time.Duration) error {
	_, err := t.HoldClockAndReport(ctx, clockLimit, lag, nil)
	return err
}

// HoldClockAndReport is like HoldClock, and also sends a follower's report. finishing is true if a take-over has asked the
// follower to finish without the archive.
func (t *Target) HoldClockAndReport(ctx context.Context, clockLimit int64, lag time.Duration,
	report *flotillav1.StandbyReport) (finishing bool, err error) {
	var isFinishRequested atomic.Bool
	calls, ctx := errgroup.WithContext(ctx)
	calls.SetLimit(groupCallsAtOnce)
	for _, g := range t.closedMap.Groups {
		if g.ID == raft.ConfigGroup {
			continue
		}
		calls.Go(func() error {
			q := &flotillav1.CloseRequest{Step: flotillav1.CloseRequest_HOLD, Until: clockLimit, LagMs: lag.Milliseconds(),
				Standby: report}
			if t.Reason == flotillav1.Closure_FOLLOW {
				q.Round = t.tokens.last.Load()
			}
			response, err := t.Step(ctx, g.ID, q)
			if err == nil {
				t.damage.note(g.ID, response)
			}
			if response.GetClosure().GetFinishing() {
				isFinishRequested.Store(true)
			}
			return err
		})
	}
	err = calls.Wait()
	return isFinishRequested.Load(), err
}

// HeldUntil returns the latest time (Unix ms) that any group's clock may reach. After an error, the time covers only
// some groups.
func (t *Target) HeldUntil(ctx context.Context) (until int64, err error) {
	for _, g := range t.closedMap.Groups {
		if g.ID == raft.ConfigGroup {
			continue
		}
		response, err := t.Step(ctx, g.ID, &flotillav1.CloseRequest{Step: flotillav1.CloseRequest_HOLD, LagMs: -1})
		if err != nil {
			return until, err
		}
		until = max(until, response.GetClosure().GetUntil())
	}
	return until, nil
}

// UpdateIsComplete asks the groups again whether an earlier attempt has called MarkComplete, and sets t.IsComplete.
func (t *Target) UpdateIsComplete(ctx context.Context) (err error) {
	t.IsComplete, err = t.StepAll(ctx, t.closedMap, flotillav1.CloseRequest_CHECK)
	return err
}

// Clear deletes all keys of the cluster.
func (t *Target) Clear(ctx context.Context) error {
	shards := make([]shardmap.ShardID, t.sharding.Shards)
	for i := range shards {
		shards[i] = shardmap.ShardID(i)
	}
	return t.ClearShards(ctx, shards)
}

// ClearShards deletes all keys of some shards.
func (t *Target) ClearShards(ctx context.Context, shards []shardmap.ShardID) error {
	loads, ctx := errgroup.WithContext(ctx)
	loads.SetLimit(ChangesAtOnce)
	token := t.tokens.next()
	for _, shard := range shards {
		loads.Go(func() error {
			return t.Load(ctx, shard, &flotillav1.LoadRequest{Changes: true, Clear: true, Round: token})
		})
	}
	return loads.Wait()
}

// MarkComplete notes in all groups that the cluster has everything. From then on it cannot be abandoned, and a later
// attempt finds IsComplete set. The cluster stays closed.
func (t *Target) MarkComplete(ctx context.Context) error {
	_, err := t.StepAll(ctx, t.closedMap, flotillav1.CloseRequest_OPEN_SOON)
	return err
}

// Open marks the cluster as complete, releases its clock, and opens it to all clients.
func (t *Target) Open(ctx context.Context) error { return t.openAll(ctx, t.closedMap) }

// tokensApart is the gap between an import's first token and the tokens of an earlier import, which may still be
// running.
const tokensApart = 1 << 20

// fencingTokens issues the fencing tokens for writes to a Target. A closed group refuses loads with a lower token than
// the highest that it has seen. Requests carry the token in their field Round; see flotillav1.LoadRequest.
type fencingTokens struct{ last, firstGrant atomic.Uint64 }

// A group's state machine grants each follower a range of tokensPerGrant tokens. The follower divides the range into
// partsPerGrant parts, and uses one from the lower half, so that the next grant is far above its tokens.
const (
	tokensPerGrant = 1 << 36
	partsPerGrant  = 256
)

// adoptGrant adopts a range that a group has granted, if it is the highest so far. Two racing followers may get the
// same highest range from different groups. But the first group always grants them different ranges. So each follower
// uses its first grant to choose a part of the highest range, and their tokens differ.
func (f *fencingTokens) adoptGrant(token uint64) {
	f.firstGrant.CompareAndSwap(0, token)
	part := f.firstGrant.Load() / tokensPerGrant % (partsPerGrant / 2)
	f.raiseTo(token + part*(tokensPerGrant/partsPerGrant))
}

func (f *fencingTokens) next() uint64 { return f.last.Add(1) }

// raiseTo ensures that later tokens are higher than the given one.
func (f *fencingTokens) raiseTo(token uint64) {
	for last := f.last.Load(); token > last && !f.last.CompareAndSwap(last, token); {
		last = f.last.Load()
	}
}

// Writer sends records to a Target, in any order and in large requests. A name must occur only once in a Writer.
// Several goroutines may use it.
type Writer struct {
	sends    *errgroup.Group
	sharding shardmap.Sharding

	// mu guards out.
	mu  sync.Mutex
	out outbox
}

// Writer begins to write records. The caller must call Close.
func (t *Target) Writer(ctx context.Context) *Writer {
	sends, ctx := errgroup.WithContext(ctx)
	sends.SetLimit(ChangesAtOnce)
	token := t.tokens.next()
	w := &Writer{sends: sends, sharding: t.sharding, out: outbox{batches: make(map[shardmap.ShardID]*batch)}}
	if t.Reason == flotillav1.Closure_IMPORT {
		w.out.extraBytesMax = importBytes
	}
	w.out.send = func(shard shardmap.ShardID, records []*flotillav1.LoadRecord) error {
		sends.Go(func() error {
			return t.Load(ctx, shard, &flotillav1.LoadRequest{Records: records, Changes: true, Round: token})
		})
		return context.Cause(ctx)
	}
	return w
}

// Put queues a copy of a key or page, under its stored name. It blocks while too many requests are in flight, and fails
// if one of them has failed.
func (w *Writer) Put(r rebuild.Record) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.out.add(w.sharding.Shard(r.Name), r)
}

// Delete deletes a record, if the cluster has it.
func (w *Writer) Delete(name []byte) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.out.delete(w.sharding.Shard(name), name)
}

// Close sends the rest, and returns when the cluster has all records.
func (w *Writer) Close() error {
	w.mu.Lock()
	defer w.mu.Unlock()
	err := w.out.sendAll()
	if sendErr := w.sends.Wait(); sendErr != nil {
		return sendErr
	}
	return err
}
