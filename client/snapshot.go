package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/backoff"
	"github.com/flotilla-kv/flotilla/internal/base/tick"
	"github.com/flotilla-kv/flotilla/internal/keys/snapshot"
	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/internal/protocol/wire"
	"github.com/flotilla-kv/flotilla/internal/routing"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// This file makes the requests of one read see one moment; see package snapshot. The read is a function, which gets a copy
// of the client that marks all its requests. So the same code reads with and without a snapshot.

const (
	// checkedAttemptsMax is 2, because the first attempt may have positions that are too old.
	checkedAttemptsMax = 2
	// renewViewEvery is a third of the time for which nodes keep a view.
	renewViewEvery = 10 * time.Second
	// releaseTimeout is how long Close waits until nodes have released the client's last views.
	releaseTimeout = 200 * time.Millisecond
)

// reopenPauses bounds the random pause before a view is opened again.
var reopenPauses = backoff.Backoff{First: time.Millisecond, Max: 200 * time.Millisecond}

// Why an opening has to start again.
var (
	errShardsMoving = fmt.Errorf("%w: shards were moving each time that a view was opened", ErrBusy)
	errNoSpare      = errors.New("a follower could not keep the view")
)

// clientViews is what a client knows of all its views.
type clientViews struct {
	// notices counts the requests of sendAndForget. It grows only while Client.mu is held, and isClosing is false.
	notices   sync.WaitGroup
	isClosing bool
	// optionalFailedAt is when an Update last had to do without a view.
	optionalFailedAt atomic.Pointer[time.Time]
}

// awaitReleases gives the last releases a moment to arrive. Otherwise nodes would keep the view of each short-lived program
// until its lease ends, and count it against the user.
func awaitReleases(c *Client) {
	c.mu.Lock()
	c.views.isClosing = true
	c.mu.Unlock()
	ctx, cancel := context.WithTimeout(context.Background(), releaseTimeout)
	go func() { // It ends at the latest when Close has cancelled all calls.
		c.views.notices.Wait()
		cancel()
	}()
	<-ctx.Done()
}

// needsSnapshot reports whether a read with these options has to get a snapshot of its own.
func needsSnapshot(c *Client, m *shardmap.Map, options []ReadOption) bool {
	return c.snapshot == nil && m.Level >= protocol.Level9 && allowSnapshot(options)
}

func withSnapshot(c *Client, s *snapshot.Snapshot) *Client {
	return &Client{shared: c.shared, database: c.database, timeout: c.timeout, snapshot: s}
}

var (
	errWriteInView = fmt.Errorf("%w: a view is read-only", ErrInvalid)
	errWaitInView  = fmt.Errorf("%w: the read would wait for ever, because nothing in a view changes", ErrInvalid)
	errViewEnded   = fmt.Errorf("%w: the function of this View has returned", ErrInvalid)
)

// markForSnapshot makes a request a read of the client's snapshot.
func markForSnapshot(c *Client, q *flotillav1.Request) error {
	if slices.ContainsFunc(q.Ops, wire.IsWrite) {
		return errWriteInView
	}
	if c.snapshot.HasEnded.Load() {
		return errViewEnded
	}
	return c.snapshot.Mark(q)
}

// withStoredNames returns a client without a snapshot, whose requests name their keys as they are stored.
func withStoredNames(c *Client) *Client {
	return &Client{shared: c.shared, database: noDatabase, timeout: c.timeout}
}

// snapshotRead finds a snapshot for a read.
type snapshotRead struct {
	client *Client
	scope  snapshot.Scope
	// isLong is true if the read cannot be repeated, so that its view needs spares.
	isLong bool
	// hasSeveralRequests is true if the read is known to need more than one.
	hasSeveralRequests bool
	// prefersFollowers makes the reads go to the spares.
	prefersFollowers bool
	// mayRepeat reports whether a long read may start again after all, because it has returned nothing yet. It may be nil.
	mayRepeat func() bool
}

// readTogether runs a read that can be repeated, until all its requests have seen one moment.
func readTogether(ctx context.Context, c *Client, scope snapshot.Scope, read func(at *Client) error) error {
	return snapshotRead{client: c, scope: scope}.run(ctx, read)
}

func (s snapshotRead) run(ctx context.Context, read func(at *Client) error) error {
	if err := s.checked(ctx, read); !errors.Is(err, snapshot.ErrChanged) && !errors.Is(err, errNeedsView) {
		return err
	}
	return s.inView(ctx, read)
}

// errNeedsView ends a read without a view that would be too costly to repeat.
var errNeedsView = errors.New("the read needs a view")

// isWithoutView reports whether the client reads a snapshot that any write can end.
func isWithoutView(c *Client) bool { return c.snapshot != nil && !c.snapshot.IsView }

// checked tries a read without a view. It returns snapshot.ErrChanged or errNeedsView if that is not enough.
func (s snapshotRead) checked(ctx context.Context, read func(at *Client) error) error {
	c, m := s.client, s.client.Map()
	groups := s.scope.Groups(m)
	if len(groups) == 1 && !s.hasSeveralRequests {
		if err := read(withSnapshot(c, snapshot.Single(m))); !errors.Is(err, snapshot.ErrChanged) {
			return err
		}
	}
	var used map[raft.GroupID]routing.Position
	for range checkedAttemptsMax {
		var err error
		if used, err = positionsAfter(ctx, c, groups, used); err != nil {
			return err
		}
		indexes := make(map[raft.GroupID]uint64, len(used))
		for group, position := range used {
			indexes[group] = position.Index
		}
		if err := read(withSnapshot(c, snapshot.Checked(m, indexes))); !errors.Is(err, snapshot.ErrChanged) {
			return err
		}
	}
	return snapshot.ErrChanged
}

// positionsAfter returns a position of each group, which is newer than the used one. It asks the groups that have
// reported none since. groups has a shard of each.
func positionsAfter(
	ctx context.Context, c *Client, groups map[raft.GroupID]uint32, used map[raft.GroupID]routing.Position,
) (map[raft.GroupID]routing.Position, error) {
	positions := make(map[raft.GroupID]routing.Position, len(groups))
	lookUp := func() (lacking []shardmap.ShardID) {
		c.mu.Lock()
		defer c.mu.Unlock()
		for group, shard := range groups {
			if positions[group] = routing.SnapshotsOf(c.router).Position(group); positions[group] == used[group] {
				lacking = append(lacking, shardmap.ShardID(shard))
			}
		}
		return lacking
	}
	lacking := lookUp()
	if len(lacking) == 0 {
		return positions, nil
	}
	slices.Sort(lacking)
	err := askPositions(ctx, c, lacking, nil)
	lookUp()
	return positions, err
}

// askPositions asks the groups of some shards. lane may be nil.
func askPositions(ctx context.Context, c *Client, shards []shardmap.ShardID, lane *routing.Lane) error {
	requests := make([]*flotillav1.Request, len(shards))
	for i, shard := range shards {
		requests[i] = &flotillav1.Request{Shard: uint64(shard), Snapshot: &flotillav1.Snapshot{Step: flotillav1.Snapshot_POSITION}}
	}
	for _, a := range withStoredNames(c).doAllIn(ctx, lane, requests) {
		if a.err != nil {
			return a.err
		}
	}
	return nil
}

// settle waits until no earlier write of a lane can take effect any more. lane may be nil.
func settle(ctx context.Context, c *Client, lane *routing.Lane) error {
	if lane == nil {
		return nil
	}
	c.mu.Lock()
	shards := lane.Unsettled()
	c.mu.Unlock()
	return askPositions(ctx, c, shards, lane)
}

// sharedReader has a method of nodeapi.
type sharedReader struct{ *shared }

// readTogether implements nodeapi.Lane.ReadTogether.
func (r sharedReader) readTogether(timeout time.Duration, lane *routing.Lane, scope snapshot.Scope, read func(*snapshot.Snapshot) error) (err error) {
	defer func() { err = withCode(err) }()
	ctx := context.Background()
	c := &Client{shared: r.shared, timeout: timeout}
	m, err := c.WaitMap(ctx)
	if err != nil {
		return err
	}
	if !needsSnapshot(c, m, nil) {
		return read(nil)
	}
	if err := settle(ctx, c, lane); err != nil {
		return err
	}
	return readTogether(ctx, c, scope, func(at *Client) error { return read(at.snapshot) })
}

// inView runs a read in a view of its own. If that is lost, it starts again with another one if it may.
func (s snapshotRead) inView(ctx context.Context, read func(at *Client) error) error {
	c := s.client
	retryCtx, cancel := c.withDefaultTimeout(ctx)
	defer cancel()
	for tries := 0; ; tries++ {
		view, release, err := s.openView(ctx)
		if err != nil {
			return err
		}
		err = func() error {
			defer release()
			return read(withSnapshot(c, view))
		}()
		mayRepeat := !s.isLong || (s.mayRepeat != nil && s.mayRepeat())
		if !errors.Is(err, ErrViewLost) || !mayRepeat || tick.Sleep(retryCtx, rand.N(reopenPauses.Delay(tries))) != nil {
			return err
		}
	}
}

// openView returns a view, which the client renews until release is called.
func (s snapshotRead) openView(ctx context.Context) (view *snapshot.Snapshot, release func(), err error) {
	c := s.client
	ctx, cancel := c.withDefaultTimeout(ctx)
	defer cancel()
	var opening *snapshot.Opening
	for tries := 0; ; tries++ {
		m := c.maps.Current()
		opening = snapshot.Open(s.openingOptions(ctx, m, opening))
		if view, err = runOpening(ctx, c, opening); err == nil {
			return view, keepView(c, opening), nil
		}
		sendAndForget(c, opening.ToAllNodes(flotillav1.Snapshot_RELEASE))
		switch {
		case errors.Is(err, errShardsMoving):
			c.maps.Refresh(m.Revision)
		case !errors.Is(err, ErrViewLost) && !errors.Is(err, errNoSpare):
			return nil, nil, err
		}
		if tick.Sleep(ctx, rand.N(reopenPauses.Delay(tries))) != nil {
			return nil, nil, interruptedError(ctx.Err(), err.Error(), ErrUnavailable)
		}
	}
}

func (s snapshotRead) openingOptions(ctx context.Context, m *shardmap.Map, earlier *snapshot.Opening) snapshot.Options {
	c := s.client
	o := snapshot.Options{ID: rand.Uint64() | 1, Map: m, Scope: s.scope, Earlier: earlier, TimeLeft: math.MaxInt64}
	if !s.isLong {
		return o
	}
	if deadline, ok := ctx.Deadline(); ok {
		o.TimeLeft = time.Until(deadline)
	}
	o.Members = func(group raft.GroupID) []raft.NodeID {
		c.mu.Lock()
		defer c.mu.Unlock()
		return routing.SnapshotsOf(c.router).Spares(c.options.Clock(), group)
	}
	o.PrefersSpare = func(leader, spare raft.NodeID) bool {
		c.mu.Lock()
		defer c.mu.Unlock()
		gain := routing.SnapshotsOf(c.router).Distance(leader) - routing.SnapshotsOf(c.router).Distance(spare)
		return gain > 0 || (gain == 0 && s.prefersFollowers)
	}
	return o
}

func runOpening(ctx context.Context, c *Client, opening *snapshot.Opening) (*snapshot.Snapshot, error) {
	var leaderErr, spareErr error
	for requests := opening.Next(); len(requests) > 0; requests = opening.Next() {
		for i, a := range withStoredNames(c).doAllIn(ctx, nil, requests) {
			q := requests[i]
			if a.err == nil {
				opening.Take(q, a.response)
				continue
			}
			switch opening.Fail(q) {
			case snapshot.Fatal:
				leaderErr = cmp.Or(leaderErr, a.err)
			case snapshot.NeedsAnotherSpare:
				spareErr = fmt.Errorf("%w: %w", errNoSpare, a.err)
				c.mu.Lock()
				routing.SnapshotsOf(c.router).SpareFailed(c.options.Clock(), raft.GroupID(q.Snapshot.Group), raft.NodeID(q.Snapshot.Nodes[0]))
				c.mu.Unlock()
			}
		}
		if err := cmp.Or(leaderErr, spareErr); err != nil {
			return nil, err
		}
	}
	if view, ok := opening.View(); ok {
		return view, nil
	}
	return nil, errShardsMoving
}

// keepView renews a view until the returned function releases it, or the client is closed.
func keepView(c *Client, opening *snapshot.Opening) (release func()) {
	ctx, cancel := context.WithCancel(c.ctx)
	go func() {
		for tick.Sleep(ctx, renewViewEvery) == nil {
			sendAndForget(c, opening.ToAllNodes(flotillav1.Snapshot_RENEW))
		}
	}()
	return func() {
		cancel()
		sendAndForget(c, opening.ToAllNodes(flotillav1.Snapshot_RELEASE))
	}
}

// sendAndForget sends small requests whose loss does no harm. They do not wait at the gate, which the reads of the view
// may have filled.
func sendAndForget(c *Client, requests []*flotillav1.Request) {
	c.mu.Lock()
	if c.views.isClosing {
		requests = nil
	} else {
		c.views.notices.Add(len(requests))
	}
	c.mu.Unlock()
	for _, q := range requests {
		c.gate.forceEnter(opOverhead)
		p := &pendingCall{call: routing.Call{Request: q}, done: func(*flotillav1.Response, error) { c.views.notices.Done() }}
		c.start(p, opOverhead, c.deadlineOf(context.Background(), opOverhead))
	}
}
