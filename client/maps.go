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
	"github.com/flotilla-kv/flotilla/internal/base/clustername"
	"github.com/flotilla-kv/flotilla/internal/base/protocol"
	"github.com/flotilla-kv/flotilla/internal/base/tick"
	"github.com/flotilla-kv/flotilla/internal/base/wakeup"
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

	// The pause between GetMap calls grows from refreshPauseMin to refreshPauseMax while the map stays the same. That
	// limits the load: each call needs a new connection, and all clients of an overloaded node ask at once.
	refreshPauseMin = 100 * time.Millisecond
	refreshPauseMax = 4 * time.Second
)

// mapWatch is a MapSource that watches the map at one node. If that map turns out to be out of
// date, it asks another node.
type mapWatch struct {
	servers []string
	// clusterName is Options.ClusterName.
	clusterName string
	dialer      *clusterDialer
	// conns is shared with the client's key watches if they use the same dialer. That saves the node a connection.
	conns    *watchConns
	hasLogin bool
	logger   *slog.Logger
	// refreshSignal signals that Refresh was called.
	refreshSignal chan struct{}
	// firstTimeout is the timeout for the first map of a watch.
	firstTimeout timeLimit
	// refreshTimeout is the timeout for one GetMap.
	refreshTimeout timeLimit

	// mu guards the fields below.
	mu      sync.Mutex
	current *shardmap.Map
	// digest is the digest of the current map.
	digest  uint64
	changed chan struct{}
	// refreshPending is true if a call of Refresh has not been handled yet.
	refreshPending bool
	// staleRevision is the revision that was passed to Refresh.
	staleRevision uint64
	// watchedAddr is the address of the node that is being watched.
	watchedAddr string
	// err is the error of the last failed attempt to get a map.
	err error
	// misnamed holds the error of each server whose cluster had another name at the last attempt.
	misnamed map[string]error
}

func newMapWatch(options Options, dialer *clusterDialer) *mapWatch {
	return &mapWatch{
		servers:        options.Servers,
		clusterName:    options.ClusterName,
		misnamed:       make(map[string]error),
		dialer:         dialer,
		conns:          new(watchConns),
		hasLogin:       options.hasLogin(),
		logger:         options.Logger,
		refreshSignal:  make(chan struct{}, 1),
		firstTimeout:   timeLimit{initial: mapFirstTimeout},
		refreshTimeout: timeLimit{initial: refreshTimeout},
		changed:        make(chan struct{}),
	}
}

// timeLimit is an adaptive timeout. It doubles after each attempt that times out, and is reset by a success. A slow
// link may need the extra time for a large map.
type timeLimit struct {
	initial   time.Duration
	doublings int
}

func (l *timeLimit) timeout() time.Duration {
	return min(l.initial<<l.doublings, mapTimeoutFactorMax*l.initial)
}

func (l *timeLimit) recordAttempt(ok bool, elapsed time.Duration) {
	switch {
	case ok:
		l.doublings = 0
	case elapsed >= l.timeout() && l.timeout() < mapTimeoutFactorMax*l.initial:
		l.doublings++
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
func (w *mapWatch) Refresh(staleRevision uint64) {
	w.mu.Lock()
	if w.current != nil && w.current.Revision > staleRevision {
		w.mu.Unlock()
		return
	}
	w.staleRevision = staleRevision
	w.refreshPending = true
	w.mu.Unlock()
	wakeup.Send(w.refreshSignal)
}

// lastFailure returns why there is no map yet, or nil if there is one.
func (w *mapWatch) lastFailure() error {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.current != nil {
		return nil
	}
	for _, addr := range w.servers {
		if err := w.misnamed[addr]; err != nil && !errors.Is(w.err, errMisnamed) {
			return fmt.Errorf("%w; %w", err, w.err)
		}
	}
	return w.err
}

// areAllMisnamed reports whether there is no map, because the clusters of all servers have other names.
func (w *mapWatch) areAllMisnamed() bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	isCandidate := func(addr string) bool { return w.misnamed[addr] == nil }
	return w.current == nil && !slices.ContainsFunc(w.servers, isCandidate)
}

// run watches and refreshes until ctx ends.
func (w *mapWatch) run(ctx context.Context) {
	var refresher sync.WaitGroup
	refresher.Go(func() { w.refreshLoop(ctx) })
	defer refresher.Wait()
	pauses := backoff.Backoff{First: mapRetryMin, Max: mapRetryMax}
	retries := 0
	for attempt := 0; ctx.Err() == nil; attempt++ {
		addr := pickServer(w.knownAddrs(), attempt)
		began := time.Now()
		gotMap, err := w.watch(ctx, addr)
		w.firstTimeout.recordAttempt(gotMap, time.Since(began))
		if ctx.Err() != nil {
			return
		}
		w.recordFailure(addr, err)
		if gotMap {
			retries = 0
			w.logger.Info("shard map watch ended", slog.String("addr", addr), slog.Any("error", err))
		}
		if tick.Sleep(ctx, pauses.Delay(retries)) != nil {
			return
		}
		retries++
	}
}

// watch watches the map at one node until the stream ends. gotMap says whether a map arrived.
func (w *mapWatch) watch(ctx context.Context, addr string) (gotMap bool, err error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	conn, err := w.conns.acquire(w.dialer, w.target(addr))
	if err != nil {
		return false, err
	}
	defer w.conns.release(conn, true /* isUnusable */) // The next attempt gets a new connection.
	cc := conn.WatchConn.(grpcWatchConn).cc
	base := w.version()
	request := &flotillav1.WatchMapRequest{ChangesSince: new(base.Digest), AnyHash: true}
	if base.Map != nil {
		request.AfterRevision = base.Map.Revision
	}
	firstMapTimer := time.AfterFunc(w.firstTimeout.timeout(), cancel)
	defer firstMapTimer.Stop()
	if request.AfterRevision > 0 {
		// The client already has a map. The stream sends only newer ones, so it may rightly stay silent.
		firstMapTimer.Stop()
	}
	stream, err := flotillav1.NewClusterClient(cc).WatchMap(ctx, request)
	if err != nil {
		return false, err
	}
	w.setWatched(addr)
	for {
		m, err := stream.Recv()
		if err != nil {
			return gotMap, err
		}
		base, err = w.update(base, m)
		if err != nil {
			return gotMap, err
		}
		gotMap = true
		firstMapTimer.Stop()
	}
}

// refreshLoop asks for a newer map after calls of Refresh.
func (w *mapWatch) refreshLoop(ctx context.Context) {
	pauses := backoff.Backoff{First: refreshPauseMin, Max: refreshPauseMax, Factor: 1.5}
	unchangedTries := 0
	var lastMap *shardmap.Map
	for attempt := 0; ; attempt++ {
		idleSince := time.Now()
		select {
		case <-ctx.Done():
			return
		case <-w.refreshSignal:
		}
		if time.Since(idleSince) > refreshPauseMax {
			unchangedTries = 0
		}
		if w.takeRefreshRequest() {
			began := time.Now()
			addr := pickServer(w.otherAddrs(), attempt)
			err := w.get(ctx, addr)
			w.refreshTimeout.recordAttempt(err == nil, time.Since(began))
			if err != nil {
				w.recordFailure(addr, err)
			}
		}
		if current := w.Current(); current != lastMap {
			lastMap = current
			unchangedTries = 0
		}
		if tick.Sleep(ctx, pauses.Delay(unchangedTries)) != nil {
			return
		}
		unchangedTries++
	}
}

// get asks one node for its map.
func (w *mapWatch) get(ctx context.Context, addr string) error {
	ctx, cancel := context.WithTimeout(ctx, w.refreshTimeout.timeout())
	defer cancel()
	cc := w.dialer.connector.Conn(w.target(addr).reach(), forMaps, nil)
	defer cc.Close()
	base := w.version()
	request := &flotillav1.GetMapRequest{ChangesSince: new(base.Digest), AnyHash: true}
	m, err := flotillav1.NewClusterClient(cc).GetMap(ctx, request, grpc.WaitForReady(false))
	if err != nil {
		return err
	}
	_, err = w.update(base, m)
	return err
}

var (
	errOtherCluster = errors.New("the node belongs to another cluster")
	errMisnamed     = errors.New("its cluster has another name")
)

// update decodes the map in a message, which may be a delta against base. It stores the map if it is newer.
func (w *mapWatch) update(base mapcodec.Version, message *flotillav1.ShardMap) (mapcodec.Version, error) {
	v, err := base.Apply(message)
	if err != nil {
		return v, err
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.current != nil && v.Map.ClusterID != w.current.ClusterID {
		return v, errOtherCluster
	}
	if w.current == nil && clustername.Differ(w.clusterName, v.Map.ClusterName) {
		return v, fmt.Errorf("%w: %q, not %q", errMisnamed, v.Map.ClusterName, w.clusterName)
	}
	if w.hasLogin && v.Map.Level < protocol.Level4 {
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

// recordFailure records why the node at an address gave no map. It logs a server of another cluster once, because the
// client may go on to work with the next server, and would hide the mistake.
func (w *mapWatch) recordFailure(addr string, cause error) {
	isMisnamed := errors.Is(cause, errMisnamed)
	if !isMisnamed {
		cause = readableError(cause)
	}
	err := fmt.Errorf("%s: %w", addr, cause)
	w.mu.Lock()
	w.err = err
	isNews := isMisnamed && w.misnamed[addr] == nil
	delete(w.misnamed, addr)
	if isMisnamed {
		w.misnamed[addr] = err
	}
	w.mu.Unlock()
	if isNews {
		w.logger.Warn("a server is ignored", slog.Any("error", err))
	}
}

func (w *mapWatch) version() mapcodec.Version {
	w.mu.Lock()
	defer w.mu.Unlock()
	return mapcodec.Version{Map: w.current, Digest: w.digest}
}

// takeRefreshRequest reports whether Refresh was called and no newer map has arrived since. It clears the request.
func (w *mapWatch) takeRefreshRequest() bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	isNeeded := w.refreshPending && (w.current == nil || w.current.Revision <= w.staleRevision)
	w.refreshPending = false
	return isNeeded
}

func (w *mapWatch) setWatched(addr string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.watchedAddr = addr
}

// knownAddrs returns the addresses in Options.Servers and those in the map.
func (w *mapWatch) knownAddrs() []string {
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

// target returns the node that the client expects at an address from knownAddrs. For an address in Options.Servers it
// accepts any node.
func (w *mapWatch) target(addr string) Target {
	target := Target{Addr: addr}
	m := w.Current()
	if m == nil || slices.Contains(w.servers, addr) {
		return target
	}
	target.ClusterID = m.ClusterID
	for _, n := range m.Nodes {
		if n.Addr == addr && n.State != shardmap.NodeRemoved {
			target.Node = n.ID
		}
	}
	return target
}

// otherAddrs returns the known addresses without that of the watched node, unless it is the only one.
func (w *mapWatch) otherAddrs() []string {
	addrs := w.knownAddrs()
	w.mu.Lock()
	defer w.mu.Unlock()
	if len(addrs) == 1 {
		return addrs
	}
	return slices.DeleteFunc(addrs, func(a string) bool { return a == w.watchedAddr })
}

func pickServer(addrs []string, attempt int) string { return addrs[attempt%len(addrs)] }
