package assignments

import (
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/tick"
	"github.com/flotilla-kv/flotilla/internal/base/wakeup"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/logstore"
	"github.com/flotilla-kv/flotilla/raft/multiraft"
	"github.com/flotilla-kv/flotilla/shardctrler"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// followRetry is the pause before the node retries what failed, for example starting a
// replica or asking whether one was removed.
const followRetry = 500 * time.Millisecond

// followPauseFactor is the pause after applying a map, as a multiple of the time that
// applying took. The pause is at most followRetry.
const followPauseFactor = 4

// Follower carries out what the shard map assigns to this node: it tells the transport
// the addresses of the nodes, starts the node's replicas, and deletes removed ones.
type Follower struct {
	options Options
	// changed signals that the method Follow may have work.
	changed chan struct{}

	removedMu sync.Mutex // removedMu guards removed.
	// removed lists the replicas that have applied their own removal and are not deleted
	// yet.
	removed []raft.ReplicaKey

	// isCorrecting is true while the goroutine of correctAddress runs.
	isCorrecting atomic.Bool
	// startErrors holds the last logged error of each replica that failed to start. Only the method Follow uses it.
	startErrors map[raft.ReplicaKey]string
}

// New returns a follower. The caller must run its method Follow.
func New(o Options) *Follower {
	return &Follower{options: o, changed: make(chan struct{}, 1), startErrors: make(map[raft.ReplicaKey]string)}
}

// Wake makes the method Follow apply the map again. It is called when the config group's leader, the set of
// replicas or gossip's members have changed.
func (f *Follower) Wake() {
	wakeup.Send(f.changed)
}

// Follow applies each new map until ctx ends.
func (f *Follower) Follow(ctx context.Context) {
	maps := f.options.Controller.Maps()
	for {
		changed, began := maps.Changed(), time.Now()
		var retry <-chan time.Time
		if mustRetry := f.Apply(ctx, maps.Current()); mustRetry {
			retry = time.After(followRetry)
		}
		// Applying a map with thousands of groups takes a while, and the map changes all the
		// time while groups are created.
		if tick.Sleep(ctx, min(followPauseFactor*time.Since(began), followRetry)) != nil {
			return
		}
		select {
		case <-changed:
		case <-f.changed:
		case <-retry:
		case <-ctx.Done():
			return
		}
	}
}

// Apply brings the node in line with m. It returns true if something failed that may
// succeed later.
func (f *Follower) Apply(ctx context.Context, m *shardmap.Map) (mustRetry bool) {
	host := f.options.Host()
	id, known := f.options.Identity()
	if m == nil || host == nil || !known {
		return false
	}
	if f.options.ApplySettings(m) != nil {
		return true
	}
	self, isListed := m.Node(id.Node)
	if !isListed {
		return !f.failIfRemoved(ctx, id.Node)
	}
	f.deleteRemoved(host)
	mustRetry = f.followAddresses(m, id)
	if self.Addr != f.options.Addr {
		f.correctAddress(self.Addr)
		mustRetry = true
	}
	assigned := make(map[raft.ReplicaKey]bool, len(m.Groups))
	var missing []raft.ReplicaKey
	for key := range m.Replicas(id.Node) {
		assigned[key] = true
		if !host.Runs(key) {
			missing = append(missing, key)
		}
	}
	if !f.startAll(host, m, missing) {
		mustRetry = true
	}
	for _, key := range f.localReplicas(host) {
		if _, exists := m.Group(key.Group); !exists && host.ForNode.Followed(key.Group) {
			mustRetry = true // A backup still has to read the end of the log.
		} else if !assigned[key] && f.removeUnassigned(ctx, host, key) != nil {
			mustRetry = true
		}
	}
	return mustRetry
}

// localReplicas lists the replicas that run here, and those that cannot run because the log has lost their votes.
func (f *Follower) localReplicas(host *multiraft.Host) (keys []raft.ReplicaKey) {
	keys = host.Running()
	if f.options.HasLostVotes() {
		for _, record := range host.Recorded() {
			keys = append(keys, record.ID)
		}
	}
	return keys
}

// followAddresses tells the transport the addresses of the other nodes. The address that a
// node announces in gossip overrides the one in the map: after all nodes have restarted
// with new addresses, the map has only the old ones, and cannot change before the config
// group has a leader.
//
// An address proves nothing, so the transport checks which node responds there. While a peer
// is alive, its address is not changed. A different address then belongs to a copy of the
// peer, or to its new process while the old one is still exiting.
func (f *Follower) followAddresses(m *shardmap.Map, id shardctrler.Identity) (mustRetry bool) {
	gossiped := make(map[raft.NodeID]string)
	for _, member := range f.options.Members(m) {
		gossiped[member.Node] = member.Addr
	}
	inUse := make(map[raft.NodeID]string)
	for _, peer := range f.options.Transport.Peers() {
		inUse[peer.Node] = peer.Addr
	}
	for _, node := range m.Nodes {
		if node.ID == id.Node {
			continue
		}
		addr := node.Addr
		if gossipedAddr, ok := gossiped[node.ID]; ok {
			addr = gossipedAddr
		}
		if addr != inUse[node.ID] && f.options.Transport.Alive(node.ID) {
			mustRetry = true
			continue
		}
		if err := f.options.Transport.SetAddr(node.ID, addr); err != nil {
			f.options.Logger.Warn("peer has an invalid address", "peer", node.ID, "addr", addr, "error", err)
			mustRetry = true
		}
	}
	for _, peer := range f.options.Transport.Peers() {
		if _, listed := m.Node(peer.Node); !listed {
			f.options.Transport.RemovePeer(peer.Node)
		}
	}
	return mustRetry
}

// correctAddress registers this node again, because the map has a wrong address for it. The wrong address is one that
// the node had earlier, or it belongs to a copy of the node that an operator has started from a copy of its data dir.
// The registration runs in the background, at most once in each followRetry. A node that reaches no other node may
// itself be such a copy, so it corrects nothing.
func (f *Follower) correctAddress(wrongAddr string) {
	if len(f.options.Transport.Clocks()) == 1 || !f.isCorrecting.CompareAndSwap(false, true) {
		return
	}
	f.options.Go(func(life context.Context) {
		defer f.isCorrecting.Store(false)
		ctx, cancel := context.WithTimeout(life, 2*time.Second)
		defer cancel()
		if known, err := f.options.Controller.RegisterAgain(ctx); known && err == nil {
			f.options.Logger.Info("the shard map had a wrong address for this node, corrected it", "addr", wrongAddr)
		}
		_ = tick.Sleep(life, followRetry)
	})
}

// failIfRemoved ends the node if the cluster has removed it. A map without the node may be
// old, so it asks the config group. A recovered config group may have forgotten the node,
// in which case the node registers again. The result is true if the node was ended.
func (f *Follower) failIfRemoved(ctx context.Context, self raft.NodeID) bool {
	ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()
	latest, err := f.options.Controller.GetMap(ctx, &flotillav1.GetMapRequest{Linearizable: true, AnyHash: true})
	if err != nil || slices.ContainsFunc(latest.Nodes, func(node *flotillav1.Node) bool { return raft.NodeID(node.Id) == self }) {
		return false
	}
	if known, err := f.options.Controller.RegisterAgain(ctx); known || err != nil {
		return false
	}
	f.options.Fail(shardctrler.ErrNodeRemoved)
	return true
}

// startsMax is how many replicas start at the same time. Their records share the syncs of
// the log.
const startsMax = 64

// startAll starts replicas that the map assigns to this node. It returns true if all have
// started.
func (f *Follower) startAll(host *multiraft.Host, m *shardmap.Map, missing []raft.ReplicaKey) (allStarted bool) {
	errs := make([]error, len(missing))
	slots := make(chan struct{}, startsMax)
	var starting sync.WaitGroup
	for i, key := range missing {
		slots <- struct{}{}
		starting.Go(func() {
			defer func() { <-slots }()
			group, _ := m.Group(key.Group)
			errs[i] = host.Start(f.options.Spec(key, group.First(key.Replica), group.Preferred))
		})
	}
	starting.Wait()
	allStarted = true
	for i, err := range errs {
		f.logStartError(missing[i], err)
		allStarted = allStarted && err == nil
	}
	return allStarted
}

// logStartError logs why a replica could not be started. As the start is retried, it logs each
// error once. logstore.ErrOldReplica is normal: the map is old and names a replica that was
// removed here.
func (f *Follower) logStartError(key raft.ReplicaKey, err error) {
	if err == nil {
		delete(f.startErrors, key)
	} else if errors.Is(err, logstore.ErrOldReplica) {
		f.options.Logger.Debug("shard map is outdated, it names a replica that was removed from this node", "group", key.Group, "replica", key.Replica)
	} else if f.startErrors[key] != err.Error() {
		f.startErrors[key] = err.Error()
		f.options.Logger.Warn("could not start a replica, will retry", "group", key.Group, "replica", key.Replica, "error", err)
	}
}

// removeUnassigned deletes a replica that the map does not name, if the config group
// confirms by a linearizable read that it was removed: the map may be old.
func (f *Follower) removeUnassigned(ctx context.Context, host *multiraft.Host, key raft.ReplicaKey) error {
	ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()
	response, err := f.options.Controller.ReplicaState(ctx, &flotillav1.ReplicaStateRequest{Group: uint64(key.Group), ReplicaId: uint64(key.Replica)})
	if err != nil || !response.Removed {
		return err
	}
	return f.remove(host, key)
}

// remove deletes a replica that is no longer a member of its group.
func (f *Follower) remove(host *multiraft.Host, key raft.ReplicaKey) error {
	if err := host.Remove(key); err != nil {
		return err
	}
	f.options.OnRemoved(key)
	return nil
}

// ReplicaRemoved is the host's callback when a replica has applied its own removal. The goroutine that
// follows the map then deletes it.
func (f *Follower) ReplicaRemoved(key raft.ReplicaKey) {
	f.removedMu.Lock()
	f.removed = append(f.removed, key)
	f.removedMu.Unlock()
	f.Wake()
}

// deleteRemoved deletes the replicas that ReplicaRemoved has collected.
func (f *Follower) deleteRemoved(host *multiraft.Host) {
	f.removedMu.Lock()
	removed := f.removed
	f.removed = nil
	f.removedMu.Unlock()
	for _, key := range removed {
		if err := f.remove(host, key); err != nil {
			f.options.Logger.Warn("could not delete a removed replica, will retry", "group", key.Group, "replica", key.Replica, "error", err)
		}
	}
}
