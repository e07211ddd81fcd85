package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/backoff"
	"github.com/flotilla-kv/flotilla/internal/base/clustername"
	"github.com/flotilla-kv/flotilla/internal/base/tick"
	"github.com/flotilla-kv/flotilla/internal/base/wakeup"
	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/internal/protocol/mapcodec"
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
	// servers is Options.Servers, shuffled so that clients spread over them.
	servers []string
	// firstNode is a random position in the map's list of nodes, for the same purpose.
	firstNode int
	// clusterName is Options.ClusterName.
	clusterName string
	dialer      *clusterDialer
	// conns is shared with the client's key watches if they use the same dialer. That saves the node a connection.
	conns  *watchConns
	logger *slog.Logger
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
	// levelErr is set if the last map was refused for its feature level. It says more than that another server is down.
	levelErr error
	// misnamed holds the error of each server whose cluster had another name at the last attempt.
	misnamed map[string]error
}

func newMapWatch(options Options, dialer *clusterDialer) *mapWatch {
	return &mapWatch{
		servers:        shuffledSeeds(options.Servers),
		firstNode:      int(rand.Int32N(1 << 20)),
		clusterName:    options.ClusterName,
		misnamed:       make(map[string]error),
		dialer:         dialer,
		conns:          new(watchConns),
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
	return cmp.Or(w.levelErr, w.err)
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
	lastAddr := ""
	for retries := 0; ; retries++ {
		addrs := w.addrsAfter(lastAddr)
		lastAddr = addrs[len(addrs)-1]
		if stream := w.openAny(ctx, addrs); stream != nil {
			lastAddr = stream.addr
			if w.watch(ctx, stream) {
				retries = 0
			}
		}
		if tick.Sleep(ctx, pauses.Delay(retries)) != nil {
			return
		}
	}
}

// openAny opens a stream at the address that responds first. It returns nil if none does.
func (w *mapWatch) openAny(ctx context.Context, addrs []string) *watchedStream {
	began := time.Now()
	timeout := w.firstTimeout.timeout()
	open := func(ctx context.Context, s *watchedStream) error { return w.open(ctx, s, timeout) }
	stream := raceSeeds(ctx, addrs, open, w.recordFailure)
	w.firstTimeout.recordAttempt(stream != nil, time.Since(began))
	return stream
}

// open connects to s.addr, and opens the stream. If the client has no map, it also waits for the first one. Otherwise the
// stream sends only newer maps, so it may rightly stay silent.
func (w *mapWatch) open(ctx context.Context, s *watchedStream, timeout time.Duration) error {
	conn, err := w.conns.acquire(w.dialer, w.target(s.addr))
	if err != nil {
		return err
	}
	s.release = func() { w.conns.release(conn, true /* isUnusable */) } // The next attempt gets a new connection.
	timer := time.AfterFunc(timeout, s.cancel)
	defer timer.Stop()
	s.mapStream, err = w.subscribe(ctx, conn.channel)
	if err != nil || s.base.Map != nil {
		return err
	}
	return s.receive()
}

// watch takes the maps of a stream until it ends, and closes it. It reports whether a map has arrived.
func (w *mapWatch) watch(ctx context.Context, s *watchedStream) (gotMap bool) {
	defer s.close()
	w.setWatched(s.addr)
	err := s.receiveAll()
	if ctx.Err() != nil {
		return s.gotMap
	}
	w.recordFailure(s.addr, err)
	if s.gotMap {
		w.logger.Info("shard map watch ended", slog.String("addr", s.addr), slog.Any("error", err))
	}
	return s.gotMap
}

// mapStream passes the maps of one node to a mapWatch.
type mapStream struct {
	watch  *mapWatch
	stream grpc.ServerStreamingClient[flotillav1.ShardMap]
	// base is the map that the next message may refer to.
	base   mapcodec.Version
	gotMap bool
}

// subscribe asks a node for all maps that are newer than the current one. The stream ends with ctx.
func (w *mapWatch) subscribe(ctx context.Context, cc channel) (s mapStream, err error) {
	s = mapStream{watch: w, base: w.version()}
	request := &flotillav1.WatchMapRequest{ChangesSince: new(s.base.Digest), AnyHash: true}
	if s.base.Map != nil {
		request.AfterRevision = s.base.Map.Revision
	}
	s.stream, err = flotillav1.NewClusterClient(cc).WatchMap(ctx, request)
	return s, err
}

// receive waits for the next map.
func (s *mapStream) receive() error {
	m, err := s.stream.Recv()
	if err != nil {
		return err
	}
	s.base, err = s.watch.update(s.base, m)
	s.gotMap = s.gotMap || err == nil
	return err
}

// receiveAll takes maps until the stream fails.
func (s *mapStream) receiveAll() error {
	for {
		if err := s.receive(); err != nil {
			return err
		}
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
	if w.levelErr = protocol.CheckServing(v.Map.Level); w.levelErr != nil {
		return v, w.levelErr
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
		cause = withTLSHint(readableError(cause))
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

// nodeAddrs returns the addresses in the map, in an order that differs from client to client.
func (w *mapWatch) nodeAddrs() (addrs []string) {
	m := w.Current()
	if m == nil {
		return nil
	}
	for i := range m.Nodes {
		n := m.Nodes[(w.firstNode+i)%len(m.Nodes)]
		if n.Addr != "" && n.State != shardmap.NodeRemoved && !slices.Contains(addrs, n.Addr) {
			addrs = append(addrs, n.Addr)
		}
	}
	return addrs
}

// addrsAfter returns the addresses to try next. Those in Options.Servers and those in the map form a ring, and the result
// begins behind the given one. A client that has a map is in no hurry, so it gets only a few.
func (w *mapWatch) addrsAfter(lastAddr string) []string {
	isServer := func(addr string) bool { return slices.Contains(w.servers, addr) }
	ring := slices.Concat(w.servers, slices.DeleteFunc(w.nodeAddrs(), isServer))
	next := slices.Index(ring, lastAddr) + 1
	addrs := slices.Concat(ring[next:], ring[:next])
	if w.Current() != nil {
		return addrs[:min(len(addrs), 1+seedWave)]
	}
	return addrs
}

// target returns the node that the client expects at an address. For an address in Options.Servers it accepts any node.
func (w *mapWatch) target(addr string) Target {
	target := Target{Addr: addr}
	m := w.Current()
	if m == nil || slices.Contains(w.servers, addr) {
		return target
	}
	target.ClusterID = m.ClusterID
	for _, n := range m.Nodes {
		// A node that is down may have left its address to another one.
		isFormerOwner := n.State == shardmap.NodeDown && target.Node != 0
		if n.Addr == addr && n.State != shardmap.NodeRemoved && !isFormerOwner {
			target.Node = n.ID
		}
	}
	return target
}

// otherAddrs returns the addresses at which to ask for a newer map. It leaves out that of the watched node, unless it is
// the only one. It prefers those in the map, because Options.Servers may have addresses that never respond.
func (w *mapWatch) otherAddrs() []string {
	nodeAddrs := w.nodeAddrs()
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, addrs := range [][]string{nodeAddrs, slices.Clone(w.servers)} {
		if addrs = slices.DeleteFunc(addrs, func(a string) bool { return a == w.watchedAddr }); len(addrs) > 0 {
			return addrs
		}
	}
	return w.servers
}

func pickServer(addrs []string, attempt int) string { return addrs[attempt%len(addrs)] }
