package sim

import (
	"errors"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/routing"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv"
)

// watcher watches all keys throughout the run, as the real client's Watcher does. It uses
// the connections and the router of the first client. It must receive every change once and
// in order, or be told that the history is compacted. It can verify this because counters
// grow by one and lists only grow (see canDirectlyFollow).
type watcher struct {
	w *world
	c *client
	// shards is indexed by shard ID.
	shards  []*watchedShard
	streams map[raft.GroupID]*watchStream
	keys    map[string]*watchedKey
}

// watchedShard is the watcher's position in a shard.
type watchedShard struct {
	id      shardmap.ShardID
	start   flotillav1.WatchFrom_Start
	version uint64
	// begun is true once the stream has sent the BEGIN message for the shard.
	begun  bool
	stream *watchStream
	// retryAt is the earliest time of the next attempt to watch the shard.
	retryAt time.Duration
}

// watchedKey is the last reported state of a key.
type watchedKey struct {
	shard   shardmap.ShardID
	present bool
	value   string
	version uint64
	// reported is true if the key was reported since the watch of its shard last started from
	// a full state.
	reported bool
}

// watchStream is a stream from a node. It lives as long as both ends do.
type watchStream struct {
	group         raft.GroupID
	target        routing.Target
	node          *node
	lastMessageAt time.Duration
	closed        bool
}

// These timings match those of the real client.
const (
	watchOpenEvery  = 20 * time.Millisecond
	watchSilence    = 4 * time.Second
	maxWatchBackoff = 500 * time.Millisecond
)

var errStreamOver = errors.New("the stream is over")

// newWatcher creates the world's watcher. It is called before anything is written.
func (w *world) newWatcher() {
	v := &watcher{w: w, c: w.clients[0], streams: make(map[raft.GroupID]*watchStream), keys: make(map[string]*watchedKey)}
	for id := range w.profile.shards {
		v.shards = append(v.shards, &watchedShard{id: shardmap.ShardID(id), start: flotillav1.WatchFrom_STATE})
	}
	w.watcher = v
	w.every(func() time.Duration { return watchOpenEvery }, v.openStreams)
}

// openStreams opens streams for the shards that have none. If a stream to the same group
// exists, it ends that stream, and the next call opens one for all of the group's shards.
func (v *watcher) openStreams() {
	w := v.w
	for _, s := range v.sortedStreams() {
		if w.now-s.lastMessageAt > watchSilence {
			v.end(s, maxWatchBackoff)
		}
	}
	byGroup := make(map[raft.GroupID][]*watchedShard)
	for _, shard := range v.shards {
		if shard.stream != nil || shard.retryAt > w.now {
			continue
		}
		if group := v.c.router.Owner(shard.id); group != 0 {
			byGroup[group] = append(byGroup[group], shard)
		}
	}
	for _, group := range slices.Sorted(maps.Keys(byGroup)) {
		if s := v.streams[group]; s != nil {
			v.end(s, 0)
			continue
		}
		v.open(group, byGroup[group])
	}
	v.c.handleRouterOutput()
}

func (v *watcher) sortedStreams() (streams []*watchStream) {
	for _, group := range slices.Sorted(maps.Keys(v.streams)) {
		streams = append(streams, v.streams[group])
	}
	return streams
}

// end ends a stream. Its shards are retried after a random delay below delayMax.
func (v *watcher) end(s *watchStream, delayMax time.Duration) {
	if s.closed {
		return
	}
	s.closed = true
	delete(v.streams, s.group)
	retryAt := v.w.now + v.w.upTo(delayMax)
	for _, shard := range v.shards {
		if shard.stream == s {
			shard.stream = nil
			shard.begun = false
			shard.retryAt = retryAt
		}
	}
}

// open opens a stream to a group's leader.
func (v *watcher) open(group raft.GroupID, shards []*watchedShard) {
	w := v.w
	target := v.c.router.Leader(v.c.now(), group)
	nodeIndex := slices.IndexFunc(w.nodes, func(n *node) bool { return n.addr == target.Addr })
	if nodeIndex < 0 {
		return
	}
	s := &watchStream{group: group, target: target, node: w.nodes[nodeIndex], lastMessageAt: w.now}
	v.streams[group] = s
	q := &flotillav1.WatchRequest{ClusterId: clusterID, Group: uint64(group)}
	for _, shard := range shards {
		shard.stream = s
		q.Shards = append(q.Shards, &flotillav1.WatchFrom{Shard: uint64(shard.id), Start: shard.start, Version: shard.version})
	}
	d, reachable := w.network.streamDelay(endpoint(v.c.num), endpoint(s.node.num))
	if !reachable {
		// The request is lost.
		return
	}
	w.after(d, func() {
		if !s.node.up() {
			v.reportEnd(s, nil)
			return
		}
		s.node.schedule(0, func() { s.node.serveWatch(q, func(r *flotillav1.WatchResponse) error { return v.send(s, r) }) })
	})
}

// serveWatch serves a stream as long as the process lives.
func (n *node) serveWatch(q *flotillav1.WatchRequest, send func(*flotillav1.WatchResponse) error) {
	n.w.note("watch", n.num, q.GetGroup(), uint64(len(q.GetShards())), q.String)
	n.watches = append(n.watches, n.kv.WatchDirectly(q, send))
	n.runUntilIdle()
}

// turnWatches lets all watches of the process send what is new.
func (n *node) turnWatches() {
	now := n.clock()
	n.watches = slices.DeleteFunc(n.watches, func(d *shardkv.DirectWatch) bool { return !d.Turn(now) })
}

// send delivers a node's message to the watcher.
func (v *watcher) send(s *watchStream, r *flotillav1.WatchResponse) error {
	d, reachable := v.w.network.streamDelay(endpoint(s.node.num), endpoint(v.c.num))
	if s.closed || !reachable {
		// The watcher receives nothing, and times out after a while.
		return errStreamOver
	}
	v.w.after(d, func() { v.receive(s, r) })
	return nil
}

func (v *watcher) receive(s *watchStream, r *flotillav1.WatchResponse) {
	w := v.w
	if s.closed {
		return
	}
	s.lastMessageAt = w.now
	switch r.GetCode() {
	case flotillav1.Code_OK:
	case flotillav1.Code_INTERNAL, flotillav1.Code_INVALID:
		w.fail("Watches", "node %d of group %d answers %v: %s", s.node.num, s.group, r.GetCode(), r.GetMessage())
		return
	default:
		v.reportEnd(s, r)
		return
	}
	for _, part := range r.GetParts() {
		w.note("told", v.c.num, part.GetShard(), part.GetVersion(), part.String)
		shard := v.shards[part.GetShard()]
		if shard.stream != s {
			w.fail("Watches", "group %d reports shard %d, which was not requested", s.group, shard.id)
			return
		}
		v.handlePart(s, shard, part)
	}
	v.c.handleRouterOutput()
}

// reportEnd tells the router how a stream ended. r is nil if the node does not respond.
func (v *watcher) reportEnd(s *watchStream, r *flotillav1.WatchResponse) {
	v.c.router.WatchEnded(s.group, s.target, r.GetCode(), raft.NodeID(r.GetLeaderNode()), r.GetLeaderAddr())
	v.end(s, maxWatchBackoff)
	v.c.handleRouterOutput()
}

// handlePart handles a message about a shard.
func (v *watcher) handlePart(s *watchStream, shard *watchedShard, part *flotillav1.WatchPart) {
	detach := func(wait time.Duration) {
		shard.stream, shard.begun, shard.retryAt = nil, false, v.w.now+v.w.upTo(wait)
	}
	switch part.GetKind() {
	case flotillav1.WatchPart_BEGIN:
		v.handleBegin(s, shard, part.GetVersion())
	case flotillav1.WatchPart_CHANGES:
		v.handleChanges(shard, part)
	case flotillav1.WatchPart_STATE, flotillav1.WatchPart_STATE_END:
		v.handleState(shard, part)
	case flotillav1.WatchPart_MOVED:
		if shard.begun && part.GetVersion() != shard.version {
			v.fail(shard, "was reported through version %d, but moves at version %d", shard.version, part.GetVersion())
		}
		v.c.router.WatchMoved(shard.id, s.group, raft.GroupID(part.GetGroup()))
		detach(0)
	case flotillav1.WatchPart_COMPACTED:
		if shard.start == flotillav1.WatchFrom_AFTER {
			v.w.counts.Resets++
		}
		shard.start = flotillav1.WatchFrom_STATE
		detach(maxWatchBackoff)
	}
}

func (v *watcher) fail(shard *watchedShard, format string, args ...any) {
	v.w.fail("Watches", "shard %d "+format, append([]any{shard.id}, args...)...)
}

func (v *watcher) handleBegin(s *watchStream, shard *watchedShard, version uint64) {
	v.c.router.Watching(s.group, s.target)
	shard.begun = true
	if shard.start != flotillav1.WatchFrom_STATE {
		if version != shard.version {
			v.fail(shard, "was reported through version %d, but the watch starts after version %d", shard.version, version)
		}
		return
	}
	if version < shard.version {
		v.fail(shard, "was reported through version %d, but restarts at version %d", shard.version, version)
	}
	shard.version = version
	for _, k := range v.keys {
		k.reported = k.reported && k.shard != shard.id
	}
}

// handleChanges checks that each event is the next one of its shard and is consistent with
// the key's previous value.
func (v *watcher) handleChanges(shard *watchedShard, part *flotillav1.WatchPart) {
	if !shard.begun || shard.start != flotillav1.WatchFrom_AFTER || part.GetAfter() != shard.version {
		v.fail(shard, "was reported through version %d, but continues after version %d", shard.version, part.GetAfter())
	}
	for _, e := range part.GetEvents() {
		if e.GetVersion() <= shard.version || e.GetVersion() > part.GetVersion() {
			v.fail(shard, "was reported through version %d, but the next event has version %d in a response through version %d", shard.version, e.GetVersion(), part.GetVersion())
		}
		shard.version = e.GetVersion()
		key, value := string(e.GetKey()), string(e.GetValue())
		k := v.key(shard, key)
		if e.GetKind() == flotillav1.WatchEvent_PUT && !canDirectlyFollow(key, k.value, value) {
			v.fail(shard, "version %d: %s becomes %q, but was %q at version %d", e.GetVersion(), key, value, k.value, k.version)
		}
		k.update(e.GetKind() == flotillav1.WatchEvent_PUT, value, e.GetVersion())
		v.w.counts.Watched++
	}
	shard.version = part.GetVersion()
}

func (v *watcher) key(shard *watchedShard, name string) *watchedKey {
	k := v.keys[name]
	if k == nil {
		k = &watchedKey{shard: shard.id}
		v.keys[name] = k
	}
	return k
}

func (k *watchedKey) update(present bool, value string, version uint64) {
	k.present = present
	k.value = value
	k.version = version
	k.reported = true
	if !present {
		k.value = ""
	}
}

// canDirectlyFollow reports whether one write can change a key from its previous value to the new value. Counters grow
// by one. Lists grow by one token, or by several if transactions ran as one batch.
func canDirectlyFollow(key, previous, value string) bool {
	switch {
	case key[0] == 'c':
		previousCount, _ := strconv.Atoi(previous)
		count, err := strconv.Atoi(value)
		return err == nil && count == previousCount+1
	case isList(key):
		token, hasPrefix := strings.CutPrefix(value, previous)
		return hasPrefix && token != ""
	}
	return true
}

// handleState checks the full state with which the watch of a shard starts. No key may be
// older than an earlier report of it.
func (v *watcher) handleState(shard *watchedShard, part *flotillav1.WatchPart) {
	if !shard.begun || shard.start != flotillav1.WatchFrom_STATE || part.GetVersion() != shard.version {
		v.fail(shard, "restarts at version %d, but gets the keys of version %d", shard.version, part.GetVersion())
	}
	for _, e := range part.GetEvents() {
		key, value := string(e.GetKey()), string(e.GetValue())
		k := v.key(shard, key)
		if k.reported || e.GetVersion() < k.version || e.GetVersion() > shard.version || !canFollow(key, k.value, value) {
			v.fail(shard, "at version %d has %s as %q of version %d, but it was %q at version %d before", shard.version, key, value, e.GetVersion(), k.value, k.version)
		}
		k.update(true /* present */, value, e.GetVersion())
	}
	if part.GetKind() == flotillav1.WatchPart_STATE {
		return
	}
	shard.start = flotillav1.WatchFrom_AFTER
	for _, name := range slices.Sorted(maps.Keys(v.keys)) {
		k := v.keys[name]
		if k.shard != shard.id || k.reported {
			continue
		}
		if k.present && (name[0] == 'c' || isList(name)) {
			v.fail(shard, "has no %s at version %d; it was %q, and no client deletes it", name, shard.version, k.value)
		}
		k.update(false /* present */, "", shard.version)
	}
}

// canFollow reports whether any number of writes can change a key from its previous value to the new value.
func canFollow(key, previous, value string) bool {
	switch {
	case key[0] == 'c':
		previousCount, _ := strconv.Atoi(previous)
		count, err := strconv.Atoi(value)
		return err == nil && count >= previousCount
	case isList(key):
		return strings.HasPrefix(value, previous)
	}
	return true
}

// pending describes a final read whose value the watcher has not seen yet, or returns "".
// The watcher may also see a newer value, because a write with an unknown outcome can take
// effect after the final read.
func (v *watcher) pending(finalRead *op) string {
	k := v.keys[finalRead.key]
	switch {
	case k == nil && !finalRead.present, k != nil && finalRead.present && k.version > finalRead.version:
		return ""
	case k != nil && !finalRead.present && k.present && v.w.history.hasUnknownWrite(finalRead.key, k.value):
		return ""
	case k == nil || k.present != finalRead.present, finalRead.present && (k.value != finalRead.result || k.version != finalRead.version):
		return "the watch has not reported " + finalRead.String()
	}
	return ""
}
