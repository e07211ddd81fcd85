package client

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/backoff"
	"github.com/flotilla-kv/flotilla/internal/base/protocol"
	"github.com/flotilla-kv/flotilla/internal/base/tick"
	"github.com/flotilla-kv/flotilla/internal/keys/mapcodec"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

const (
	mapRetryMin = 20 * time.Millisecond
	mapRetryMax = time.Second
	// mapFirstTimeout is the initial timeout for the first map of a watch.
	mapFirstTimeout = 3 * time.Second
	// refreshTimeout is the initial timeout for one GetMap.
	refreshTimeout = time.Second
	// mapTimeoutFactorMax limits how far these two timeouts grow.
	mapTimeoutFactorMax = 8

	// The pause between GetMap calls grows from refreshPauseMin to refreshPauseMax while the map stays the same. Each
	// call needs a connection, and all clients of an overloaded node ask at once.
	refreshPauseMin = 100 * time.Millisecond
	refreshPauseMax = 4 * time.Second
)

// mapWatch is a MapSource that watches the map at one node. If that map turns out to be out of
// date, it asks another node.
type mapWatch struct {
	servers []string
	dialer  *clusterDialer
	// conns is shared with the client's key watches if they use the same dialer. That saves the node a connection.
	conns  *watchConns
	logsIn bool
	logger *slog.Logger
	// behind signals that Refresh was called.
	behind chan struct{}
	// first is the timeout for the first map of a watch.
	first timeLimit
	// refresh is the timeout for one GetMap.
	refresh timeLimit

	// mu guards the fields below.
	mu      sync.Mutex
	current *shardmap.Map
	// digest is the digest of the current map.
	digest  uint64
	changed chan struct{}
	// asked is true if a call of Refresh has not been handled yet.
	asked bool
	// wanted is the revision that was passed to Refresh.
	wanted uint64
	// watched is the address of the node that is being watched.
	watched string
	// err is the error of the last failed attempt to get a map.
	err error
}

func newMapWatch(options Options, dialer *clusterDialer) *mapWatch {
	return &mapWatch{
		servers: options.Servers,
		dialer:  dialer,
		conns:   new(watchConns),
		logsIn:  options.logsIn(),
		logger:  options.Logger,
		behind:  make(chan struct{}, 1),
		first:   timeLimit{least: mapFirstTimeout},
		refresh: timeLimit{least: refreshTimeout},
		changed: make(chan struct{}),
	}
}

// timeLimit is an adaptive timeout. It doubles after each attempt that times out, and is reset by a success. A slow
// link may need the extra time for a large map.
type timeLimit struct {
	least    time.Duration
	doubling int
}

func (l *timeLimit) now() time.Duration { return min(l.least<<l.doubling, mapTimeoutFactorMax*l.least) }

func (l *timeLimit) learn(ok bool, took time.Duration) {
	switch {
	case ok:
		l.doubling = 0
	case took >= l.now() && l.now() < mapTimeoutFactorMax*l.least:
		l.doubling++
	}
}

// Current implements MapSource.
func (w *mapWatch) Current() *shardmap.Map {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.current
}

// Changed implements MapSource.
func (w *mapWatch) Changed() <-chan struct{} {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.changed
}

// Refresh implements MapSource. It does nothing if a newer map has arrived.
func (w *mapWatch) Refresh(after uint64) {
	w.mu.Lock()
	if w.current != nil && w.current.Revision > after {
		w.mu.Unlock()
		return
	}
	w.wanted = after
	w.asked = true
	w.mu.Unlock()
	select {
	case w.behind <- struct{}{}:
	default:
	}
}

// lastFailure returns why there is no map yet, or nil if there is one.
func (w *mapWatch) lastFailure() error {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.current != nil {
		return nil
	}
	return w.err
}

// run watches and refreshes until ctx ends.
func (w *mapWatch) run(ctx context.Context) {
	var refresher sync.WaitGroup
	refresher.Go(func() { w.refreshes(ctx) })
	defer refresher.Wait()
	pauses := backoff.Backoff{First: mapRetryMin, Most: mapRetryMax}
	waits := 0
	for turn := 0; ctx.Err() == nil; turn++ {
		addr := pickServer(w.known(), turn)
		began := time.Now()
		got, err := w.watch(ctx, addr)
		w.first.learn(got, time.Since(began))
		if ctx.Err() != nil {
			return
		}
		w.failed(fmt.Errorf("%s: %w", addr, readable(err)))
		if got {
			waits = 0
			w.logger.Info("shard map watch ended", slog.String("addr", addr), slog.Any("error", err))
		}
		if tick.Sleep(ctx, pauses.Wait(waits)) != nil {
			return
		}
		waits++
	}
}

// watch watches the map at one node until the stream ends. got says whether a map arrived.
func (w *mapWatch) watch(ctx context.Context, addr string) (got bool, err error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	conn, err := w.conns.acquire(w.dialer, w.target(addr))
	if err != nil {
		return false, err
	}
	defer w.conns.release(conn, true) // The next attempt gets a new connection.
	cc := conn.WatchConn.(grpcWatchConn).cc
	base := w.version()
	request := &flotillav1.WatchMapRequest{ChangesSince: new(base.Digest)}
	if base.Map != nil {
		request.AfterRevision = base.Map.Revision
	}
	first := time.AfterFunc(w.first.now(), cancel)
	defer first.Stop()
	if request.AfterRevision > 0 {
		// The client has a map, and there may be no newer one to wait for.
		first.Stop()
	}
	stream, err := flotillav1.NewClusterClient(cc).WatchMap(ctx, request)
	if err != nil {
		return false, err
	}
	w.setWatched(addr)
	for {
		m, err := stream.Recv()
		if err != nil {
			return got, err
		}
		base, err = w.update(base, m)
		if err != nil {
			return got, err
		}
		got = true
		first.Stop()
	}
}

// refreshes asks for a newer map after calls of Refresh.
func (w *mapWatch) refreshes(ctx context.Context) {
	pauses := backoff.Backoff{First: refreshPauseMin, Most: refreshPauseMax, Factor: 1.5}
	fruitless := 0
	var before *shardmap.Map
	for turn := 0; ; turn++ {
		idleSince := time.Now()
		select {
		case <-ctx.Done():
			return
		case <-w.behind:
		}
		if time.Since(idleSince) > refreshPauseMax {
			fruitless = 0
		}
		if w.isWanted() {
			began := time.Now()
			err := w.get(ctx, pickServer(w.others(), turn))
			w.refresh.learn(err == nil, time.Since(began))
			if err != nil {
				w.failed(err)
			}
		}
		if now := w.Current(); now != before {
			before = now
			fruitless = 0
		}
		if tick.Sleep(ctx, pauses.Wait(fruitless)) != nil {
			return
		}
		fruitless++
	}
}

// get asks one node for its map.
func (w *mapWatch) get(ctx context.Context, addr string) error {
	ctx, cancel := context.WithTimeout(ctx, w.refresh.now())
	defer cancel()
	cc := w.dialer.connector.Conn(w.target(addr).reach(), forMaps, nil)
	defer cc.Close()
	base := w.version()
	request := &flotillav1.GetMapRequest{ChangesSince: new(base.Digest)}
	m, err := flotillav1.NewClusterClient(cc).GetMap(ctx, request, grpc.WaitForReady(false))
	if err != nil {
		return fmt.Errorf("%s: %w", addr, readable(err))
	}
	_, err = w.update(base, m)
	return err
}

var errOtherCluster = errors.New("the node belongs to another cluster")

// update decodes the map in a message, which may be a delta against base. It stores the map if it is newer.
func (w *mapWatch) update(base mapcodec.Version, wire *flotillav1.ShardMap) (mapcodec.Version, error) {
	v, err := base.Next(wire)
	if err != nil {
		return v, err
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.current != nil && v.Map.ClusterID != w.current.ClusterID {
		return v, errOtherCluster
	}
	if w.logsIn && v.Map.Level < protocol.Level4 {
		return v, errNoLogins
	}
	if w.current != nil && v.Map.Revision <= w.current.Revision {
		return v, nil
	}
	w.current = v.Map
	w.digest = v.Digest
	w.err = nil
	close(w.changed)
	w.changed = make(chan struct{})
	return v, nil
}

func (w *mapWatch) failed(err error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.err = err
}

func (w *mapWatch) version() mapcodec.Version {
	w.mu.Lock()
	defer w.mu.Unlock()
	return mapcodec.Version{Map: w.current, Digest: w.digest}
}

func (w *mapWatch) isWanted() bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	wanted := w.asked && (w.current == nil || w.current.Revision <= w.wanted)
	w.asked = false
	return wanted
}

func (w *mapWatch) setWatched(addr string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.watched = addr
}

// known returns the addresses in Options.Servers and those in the map.
func (w *mapWatch) known() []string {
	w.mu.Lock()
	defer w.mu.Unlock()
	addrs := slices.Clone(w.servers)
	if w.current == nil {
		return addrs
	}
	for _, n := range w.current.Nodes {
		if n.Addr != "" && n.State != shardmap.NodeRemoved && !slices.Contains(addrs, n.Addr) {
			addrs = append(addrs, n.Addr)
		}
	}
	return addrs
}

// target returns the node that one of the known addresses should lead to.
func (w *mapWatch) target(addr string) Target {
	to := Target{Addr: addr}
	m := w.Current()
	if m == nil || slices.Contains(w.servers, addr) {
		return to
	}
	to.ClusterID = m.ClusterID
	for _, n := range m.Nodes {
		if n.Addr == addr && n.State != shardmap.NodeRemoved {
			to.Node = n.ID
		}
	}
	return to
}

// others returns the known addresses without that of the watched node, unless it is the only one.
func (w *mapWatch) others() []string {
	addrs := w.known()
	w.mu.Lock()
	defer w.mu.Unlock()
	if len(addrs) == 1 {
		return addrs
	}
	return slices.DeleteFunc(addrs, func(a string) bool { return a == w.watched })
}

func pickServer(addrs []string, turn int) string { return addrs[turn%len(addrs)] }
