package shardctrler

import (
	"context"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/backoff"
	"github.com/flotilla-kv/flotilla/internal/base/tick"
	"github.com/flotilla-kv/flotilla/internal/base/wakeup"
	"github.com/flotilla-kv/flotilla/internal/keys/access"
	"github.com/flotilla-kv/flotilla/internal/protocol/mapcodec"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

const (
	// freshCheckInterval is the interval between checks of whether the local replica is up to date.
	freshCheckInterval = 250 * time.Millisecond
	// freshCheckIntervalAlone replaces freshCheckInterval while the replica is behind and there is no other node
	// to ask.
	freshCheckIntervalAlone = 10 * time.Millisecond
	watchBackoffMin         = 20 * time.Millisecond
	watchBackoffMax         = 500 * time.Millisecond
	// gracePeriodMin and gracePeriodMax bound a stream's grace period: the time that it has to deliver a newer map
	// before a call of Refresh may cancel it. The period doubles with each stream that delivers no map.
	gracePeriodMin = 250 * time.Millisecond
	gracePeriodMax = 4 * time.Second
)

// MapSource keeps a node's copy of the shard map up to date, for its groups, clients and callers. While the node
// has an up-to-date replica of the config group, the map comes from there. Otherwise another node streams it. The
// map never moves backward: the higher revision wins, and for a single shard the higher generation. The exception
// is a map that may have come from a replica with wrong data; see distrust.
type MapSource struct {
	view  nodeView
	users *access.Users
	// earlierUsers is set before the source is used.
	earlierUsers earlierUsers
	logger       *slog.Logger
	changed      wakeup.Broadcast
	// wakeWatcher is signalled by Refresh, and wakes the watcher.
	wakeWatcher chan struct{}
	// wakeConfirmer is signalled by Refresh, and wakes Controller.confirmReplica.
	wakeConfirmer chan struct{}

	// mu guards the fields below.
	mu sync.Mutex
	// cluster is the ID of this node's cluster, or empty until that is known. Maps of other clusters are ignored.
	cluster string
	// current is changed only with mu held. It is read without, because each Redis command needs it.
	current atomic.Pointer[shardmap.Map]
	// history holds the recent maps, so that receivers can be sent only the changes. Its latest map is the one in the
	// field current.
	history mapcodec.History
	// wantAfter is the highest revision that was passed to Refresh.
	wantAfter uint64
	// trust says whether the current map may have come from a replica with wrong data.
	trust trustState
}

// nodeView is what the map source needs from its node.
type nodeView interface {
	// local returns this node's replica of the config group, and whether the replica believes that it is up to
	// date.
	local() (m *Machine, fresh bool)
	// addrs returns the possible gRPC addresses of a node.
	addrs(raft.NodeID) []string
	// peerAddrs returns the addresses of the nodes of this cluster that gossip knows.
	peerAddrs() []string
	self() raft.NodeID
	dial(addr string) (grpc.ClientConnInterface, error)
	// viewChanged returns a channel that is closed when the result of the method local, the result of the method peerAddrs, or
	// the config group's leader may have changed.
	viewChanged() <-chan struct{}
}

func newMapSource(v nodeView, logger *slog.Logger) *MapSource {
	return &MapSource{view: v, users: access.NewUsers(), logger: logger, wakeWatcher: make(chan struct{}, 1), wakeConfirmer: make(chan struct{}, 1)}
}

// Current returns the latest map, or nil if there is none yet. The map is never modified.
func (s *MapSource) Current() *shardmap.Map { return s.current.Load() }

// revision returns the revision of the latest map, or 0 if there is none yet.
func (s *MapSource) revision() uint64 {
	if m := s.Current(); m != nil {
		return m.Revision
	}
	return 0
}

// version returns the latest map with its digest.
func (s *MapSource) version() mapcodec.Version {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.history.Latest()
}

// encode returns the latest map, and the message for a receiver whose map has the digest receiverDigest. If that
// is nil, the receiver cannot apply changes and gets the whole map. Both results are nil if there is no map.
func (s *MapSource) encode(receiverDigest *uint64, withUsers bool) (*shardmap.Map, *flotillav1.ShardMap) {
	s.mu.Lock()
	m, message := s.Current(), s.history.Since(receiverDigest)
	s.mu.Unlock()
	if m == nil {
		return nil, nil
	}
	// Encode without the lock, because encoding a whole map is slow and every request reads the map.
	return m, message.Encode(withUsers)
}

// Changed returns a channel that is closed when there is a newer map. Call it before the method Current, so that no
// change is missed.
func (s *MapSource) Changed() <-chan struct{} { return s.changed.Wait() }

// Refresh asks for a map with a higher revision than the given one. It does not wait for that map. Use the method
// Changed to wait.
func (s *MapSource) Refresh(after uint64) {
	if m := s.Current(); m != nil && m.Revision > after {
		return
	}
	s.mu.Lock()
	s.wantAfter = max(s.wantAfter, after)
	s.mu.Unlock()
	for _, c := range []chan struct{}{s.wakeWatcher, s.wakeConfirmer} {
		wakeup.Send(c)
	}
}

// isBehind reports whether a map that Refresh has asked for is still missing.
func (s *MapSource) isBehind() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	m := s.Current()
	return m == nil || m.Revision <= s.wantAfter
}

// setCluster sets the cluster. Maps of other clusters are ignored.
func (s *MapSource) setCluster(cluster string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.cluster = cluster
	if m := s.Current(); m != nil && m.ClusterID != cluster {
		s.current.Store(nil)
		s.history, s.wantAfter = mapcodec.History{}, 0
	}
}

// offer merges m into the map and reports whether that changed anything.
func (s *MapSource) offer(m *shardmap.Map) bool {
	if m == nil || !s.merge(m) {
		return false
	}
	s.changed.Fire()
	return true
}

func (s *MapSource) merge(m *shardmap.Map) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if m.ClusterID != s.cluster {
		return false
	}
	merged := shardmap.Merge(s.Current(), m)
	if merged == s.Current() {
		return false
	}
	// Update the users first, so that no request sees the new map with the old users.
	s.users.Follow(s.earlierUsers.appliedTo(merged))
	s.current.Store(merged)
	s.history.Add(merged)
	return true
}

// run keeps the map up to date until ctx ends.
func (s *MapSource) run(ctx context.Context) {
	w := &watcher{source: s}
	for ctx.Err() == nil {
		w.follow(ctx)
	}
}

// watcher holds the state of MapSource.run.
type watcher struct {
	source *MapSource
	// next is the index of the address to try next.
	next int
	// pauses counts the pauses since the last new map.
	pauses int
	// gracePeriod is how long the current stream may deliver no newer map; see gracePeriodMin.
	gracePeriod time.Duration
}

// follow does one round of the watcher. If the local replica is up to date, it takes the map from there. Otherwise it
// streams maps from one other node until that stream ends. It then waits until the next round is due.
func (w *watcher) follow(ctx context.Context) {
	s := w.source
	viewChanged, trust := s.view.viewChanged(), s.currentTrust()
	machine, fresh := s.view.local()
	var changed <-chan struct{}
	if machine != nil {
		changed = machine.Changed()
	}
	if fresh {
		w.pauses = 0
		s.offerFresh(machine.Map(), trust)
		sleep(ctx, freshCheckInterval, changed, viewChanged, s.wakeWatcher)
		return
	}
	addr := w.address()
	if addr == "" {
		pause := freshCheckInterval
		// The replica may become up to date shortly after its state has last changed. Nothing signals that, so poll
		// more often.
		if machine != nil {
			pause = freshCheckIntervalAlone
		}
		sleep(ctx, pause, changed, viewChanged, s.wakeWatcher)
		return
	}
	if w.stream(ctx, addr) {
		w.pauses, w.gracePeriod = 0, 0
	} else {
		w.next++
	}
	pause := backoff.Backoff{First: watchBackoffMin, Max: watchBackoffMax, Factor: 1.5}.Delay(w.pauses)
	w.pauses++
	sleep(ctx, pause, viewChanged, s.wakeWatcher)
}

// address returns the next address to watch: first the nodes that have the config
// group, as far as known, then the nodes that gossip knows. A node that belongs to no
// cluster watches none.
func (w *watcher) address() string {
	if w.source.view.self() == 0 {
		return ""
	}
	addrs := w.source.originAddrs()
	if len(addrs) == 0 {
		return ""
	}
	return addrs[w.next%len(addrs)]
}

// originAddrs returns the addresses of other nodes that may have the config group.
func (s *MapSource) originAddrs() []string {
	var addrs []string
	for _, node := range configNodes(s.Current()) {
		if node != s.view.self() {
			addrs = append(addrs, s.view.addrs(node)...)
		}
	}
	for _, a := range s.view.peerAddrs() {
		if !slices.Contains(addrs, a) {
			addrs = append(addrs, a)
		}
	}
	return addrs
}

// configNodes returns the likely leaders of the config group. m may be nil.
func configNodes(m *shardmap.Map, hints ...raft.NodeID) []raft.NodeID {
	var g shardmap.Group
	if m != nil {
		g, _ = m.Group(raft.ConfigGroup)
	}
	return g.LikelyLeaders(hints...)
}

// stream receives maps from one node until that fails or the local replica is up to date. It reports whether a new
// map arrived.
func (w *watcher) stream(ctx context.Context, addr string) (gotMap bool) {
	s := w.source
	conn, err := s.view.dial(addr)
	if err != nil {
		return false
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	base, trust := s.version(), s.currentTrust()
	if trust.isLost {
		base = mapcodec.Version{}
	}
	request := &flotillav1.WatchMapRequest{Origin: true, OnlyFresh: trust.isLost, Users: true, ChangesSince: new(base.Digest), AnyHash: true}
	if base.Map != nil {
		request.AfterRevision = base.Map.Revision
	}
	stream, err := flotillav1.NewClusterClient(conn).WatchMap(ctx, request)
	if err != nil {
		return false
	}
	guardEnded := w.guard(ctx, cancel, trust)
	defer func() { cancel(); <-guardEnded }()
	for {
		update, err := stream.Recv()
		if status.Code(err) == codes.PermissionDenied {
			return s.offerIfRemoved(ctx, conn) || gotMap
		}
		if status.Code(err) == codes.DataLoss {
			s.distrust()
		}
		if err != nil {
			return gotMap
		}
		base, err = base.Apply(update)
		if err != nil {
			s.logger.Warn("ignored an invalid shard map", "addr", addr, "error", err)
			return gotMap
		}
		gotMap = s.offerFresh(base.Map, trust) || gotMap
	}
}

// offerIfRemoved fetches the map that clients get, and adopts it if this node is not listed. A removed node is
// denied maps with users, but must still learn that it was removed. The node keeps the users of its previous map.
func (s *MapSource) offerIfRemoved(ctx context.Context, conn grpc.ClientConnInterface) bool {
	encoded, err := flotillav1.NewClusterClient(conn).GetMap(ctx, &flotillav1.GetMapRequest{AnyHash: true})
	if err != nil {
		return false
	}
	m, err := mapFromWire(encoded)
	current := s.Current()
	if err != nil || current == nil {
		return false
	}
	if _, listed := m.Node(s.view.self()); listed {
		// The node is still a member. It must not adopt this map, because it would then have the new revision without
		// the users of that revision.
		return false
	}
	m.Access = current.Access
	return s.offer(m)
}

// guard cancels a stream when the local replica is up to date, when distrust is called, or when Refresh wants a newer
// map than the stream delivers. Refresh may be called more often than a stream can start, so each stream gets a grace
// period. The returned channel is closed when the guard has ended.
func (w *watcher) guard(ctx context.Context, cancel context.CancelFunc, trustAtStart trustState) <-chan struct{} {
	s := w.source
	w.gracePeriod = min(max(w.gracePeriod*2, gracePeriodMin), gracePeriodMax)
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		defer cancel()
		lastMap, lastMapAt := s.Current(), time.Now()
		for ctx.Err() == nil {
			viewChanged := s.view.viewChanged()
			if _, fresh := s.view.local(); fresh || s.currentTrust().distrustCount != trustAtStart.distrustCount {
				return
			}
			if m := s.Current(); m != lastMap {
				lastMap, lastMapAt = m, time.Now()
			}
			wait, kick := tick.UntilNextTick(freshCheckInterval), s.wakeWatcher
			if remaining := w.gracePeriod - time.Since(lastMapAt); remaining > 0 {
				wait, kick = min(wait, remaining), nil
			}
			timer := time.NewTimer(wait)
			select {
			case <-ctx.Done():
			case <-viewChanged:
			case <-timer.C:
			case <-kick:
				// Check again, because gossip often causes a Refresh just before the stream delivers the requested map.
				if s.Current() == lastMap && s.isBehind() {
					timer.Stop()
					return
				}
			}
			timer.Stop()
		}
	}()
	return ended
}
