package node

import (
	"context"
	"fmt"
	"iter"
	"slices"
	"strings"
	"sync"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/tick"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/multiraft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// readyCheckEvery is how often WaitReady checks. The things that it waits for change in many places, and
// a check is cheap.
const readyCheckEvery = 20 * time.Millisecond

// Initialized reports whether the node belongs to a cluster.
func (n *Node) Initialized() bool {
	_, known := n.ctrl.Identity()
	return known
}

// Init creates a cluster with this node as its first member; see flotilla init. The planner does not change the
// number of groups by itself.
func (n *Node) Init(ctx context.Context, shards, replicas, groups int) error {
	_, err := n.ctrl.Init(ctx, &flotillav1.InitRequest{Shards: uint32(shards), Replicas: uint32(replicas), Groups: uint32(groups)})
	return err
}

// waitReasonsMax limits the result of WaitingFor, because thousands of groups may wait for the same
// thing.
const waitReasonsMax = 20

// WaitingFor lists what the node still waits for before it is ready. The list is empty if the node
// is registered and has the shard map, the first groups exist, and every group with a replica here
// has a leader, has caught up with what happened before and during the start, and knows its shards.
// A node that is stopping is not ready. New replicas that no client depends on yet do not count.
func (n *Node) WaitingFor() []string {
	return n.listWaitReasons(func(raft.GroupID) bool { return true })
}

// WaitingBesidesQuorums is like WaitingFor, but ignores the groups that no node can lead,
// because other nodes are down or have lost log entries. A node that reaches no other one
// may be cut off itself, so it lists those groups too.
func (n *Node) WaitingBesidesQuorums(ctx context.Context) []string {
	status := sync.OnceValue(func() *flotillav1.ClusterStatus {
		ctx, cancel := context.WithTimeout(ctx, time.Second) // Probes have short timeouts.
		defer cancel()
		s, _ := n.ctrl.GetStatus(ctx, &flotillav1.GetStatusRequest{}) // After an error, every group counts.
		return s
	})
	return n.listWaitReasons(func(group raft.GroupID) bool {
		switch {
		case group == 0 || n.view.IsAlone():
			return true
		case !n.view.HasQuorum(group):
			return false
		}
		local, running := n.host.Load().Status(group)
		return !running || local.Leader.Node != 0 || !isLeaderless(status(), group, n.transport.Alive)
	})
}

// isLeaderless reports whether the status s shows that a group has no leader. If a live node with a replica
// has not reported what it leads, that node may be the leader, so the result is false.
func isLeaderless(s *flotillav1.ClusterStatus, id raft.GroupID, alive func(raft.NodeID) bool) bool {
	hasNotReported := make(map[uint64]bool)
	for _, node := range s.GetNodes() {
		hasNotReported[node.Node.Id] = node.Leaders < 0 && alive(raft.NodeID(node.Node.Id))
	}
	for _, g := range s.GetGroups() {
		if g.Id == uint64(id) {
			return g.LeaderNode == 0 && !slices.ContainsFunc(g.Replicas, func(r *flotillav1.ReplicaStatus) bool { return hasNotReported[r.NodeId] })
		}
	}
	return false
}

// listWaitReasons lists what the node waits for, but only for the groups for which the function includes returns
// true. Group 0 stands for the whole node.
func (n *Node) listWaitReasons(includes func(raft.GroupID) bool) (waiting []string) {
	for group, reason := range n.waitReasons(0) {
		if !includes(group) {
			continue
		}
		if len(waiting) == waitReasonsMax {
			return append(waiting, "more of the same kind")
		}
		waiting = append(waiting, reason)
	}
	return waiting
}

// waitReasons yields what the node still waits for, each with its group, or 0 if it concerns the whole
// node. It skips the groups with IDs below firstGroup.
func (n *Node) waitReasons(firstGroup raft.GroupID) iter.Seq2[raft.GroupID, string] {
	return func(yield func(raft.GroupID, string) bool) {
		if reason := n.standstillReason(); reason != "" {
			yield(0, reason)
			return
		}
		if n.life.stopping.Load() {
			yield(0, "a restart: the node is stopping")
			return
		}
		if waiting := n.ctrl.WaitingFor(); len(waiting) > 0 {
			yield(0, strings.Join(waiting, ", ")+n.joinTrouble())
			return
		}
		host, m := n.host.Load(), n.ctrl.Maps().Current()
		if host == nil || m == nil {
			yield(0, "the shard map")
			return
		}
		if !slices.ContainsFunc(m.Shards, func(a shardmap.Assignment) bool { return a.Group != 0 }) {
			yield(0, "the first groups: more nodes must join")
			return
		}
		if n.delaysClients() {
			yield(0, "the latest users")
			return
		}
		if !n.servers.finderKnown.Load() {
			yield(0, "the finder port")
			return
		}
		id, _ := n.ctrl.Identity()
		if reason := n.isolationReason(m, id.Node); reason != "" && !yield(0, reason) {
			return
		}
		for key := range m.Replicas(id.Node) {
			if key.Group < firstGroup {
				continue
			}
			if reason := n.groupWaitsFor(host, key); reason != "" && !n.isNew(m, key) && !yield(key.Group, reason) {
				return
			}
		}
	}
}

// isNew reports whether a replica is a learner, or belongs to a group that was added and
// has no shards yet. The node serves all requests without such a replica. It must not count
// for readiness: all nodes may get one at the same time and a copy can take hours, which
// would leave a load balancer without any node.
func (n *Node) isNew(m *shardmap.Map, key raft.ReplicaKey) bool {
	g, _ := m.Group(key.Group)
	if slices.ContainsFunc(g.Members, func(member shardmap.Member) bool { return member.Replica == key.Replica && member.Learner }) {
		return true
	}
	return key.Group != raft.ConfigGroup && n.replays.isReady(key) &&
		!slices.ContainsFunc(m.Shards, func(a shardmap.Assignment) bool { return a.Group == key.Group })
}

// newReplicasWaitFor lists what the replicas that WaitingFor ignores are waiting for, so that the status can show it.
func (n *Node) newReplicasWaitFor() (waiting []string) {
	host, m := n.host.Load(), n.ctrl.Maps().Current()
	if host == nil || m == nil {
		return nil
	}
	id, _ := n.ctrl.Identity()
	for key := range m.Replicas(id.Node) {
		if reason := n.groupWaitsFor(host, key); reason != "" && n.isNew(m, key) {
			waiting = append(waiting, reason)
		}
		if len(waiting) == waitReasonsMax {
			break
		}
	}
	return waiting
}

// groupWaitsFor returns what a replica assigned to this node waits for, or "" if it is ready.
func (n *Node) groupWaitsFor(host *multiraft.Host, key raft.ReplicaKey) string {
	knowsShards := key.Group == raft.ConfigGroup || n.kv.Born(key.Group)
	if _, _, hasLeader := host.Leader(key.Group); hasLeader && knowsShards && n.view.HasQuorum(key.Group) && n.replays.isReady(key) {
		return "" // This is the usual case, which needs no request to the group's worker.
	}
	status, running := host.Status(key.Group)
	sleepsWithoutQuorum := status.Asleep && !status.HasQuorum
	switch {
	case running && status.Damage == raft.Halted && !n.replays.isReady(key):
		return fmt.Sprintf("the repair of its damaged replica of group %d: flotilla status says whether that needs an operator", key.Group)
	case !running && n.stores.log.Lost():
		return fmt.Sprintf("replica %d of group %d to be replaced: this node has lost log entries and votes", key.Replica, key.Group)
	case !running:
		return fmt.Sprintf("the replica of group %d to start", key.Group)
	case status.Leader.Node == 0 || sleepsWithoutQuorum:
		return fmt.Sprintf("a leader of group %d", key.Group)
	case !n.replays.hasReplayed(status):
		return fmt.Sprintf("the log of group %d to be replayed", key.Group)
	case !knowsShards:
		return fmt.Sprintf("the shards of group %d", key.Group)
	case !n.replays.hasCaughtUp(host, key):
		return fmt.Sprintf("the replica of group %d to catch up with its leader", key.Group)
	}
	return ""
}

// replays tracks the replicas that existed before the node started, until they are ready. A
// replica has replayed its log once it has applied as many entries as the log had at the
// first check. It must also catch up with what its group has committed meanwhile, because
// the next node may be stopped as soon as this one is ready. After that the replica stays
// ready, even if it later lags behind a busy leader.
type replays struct {
	mu sync.Mutex // mu guards the fields below.
	// replayEnd is the index up to which each replica has to replay its log, or 0 once it has.
	replayEnd map[raft.ReplicaKey]raft.Index
	// catchingUp holds the replicas that have not caught up yet. The value is true while
	// hasCaughtUp waits for a read index.
	catchingUp map[raft.ReplicaKey]bool
}

func newReplays() replays {
	return replays{replayEnd: make(map[raft.ReplicaKey]raft.Index), catchingUp: make(map[raft.ReplicaKey]bool)}
}

// addExisting records a replica that existed before the start.
func (r *replays) addExisting(key raft.ReplicaKey) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.catchingUp[key] = false
}

// isReady reports whether a replica has replayed its log and caught up, or was created after the start.
func (r *replays) isReady(key raft.ReplicaKey) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	_, isBehind := r.catchingUp[key]
	return !isBehind
}

// indexReader is the part of multiraft.Host that hasCaughtUp uses.
type indexReader interface {
	ReadIndex(raft.GroupID, multiraft.ReadOptions, func(raft.Index, error))
}

// hasCaughtUp reports whether a replica from before the start has applied all that its group had
// committed at the first check. It asks the leader in the background, and again if that fails.
func (r *replays) hasCaughtUp(host indexReader, key raft.ReplicaKey) bool {
	r.mu.Lock()
	isAsking, isBehind := r.catchingUp[key]
	if isBehind {
		r.catchingUp[key] = true
	}
	r.mu.Unlock()
	if isBehind && !isAsking {
		host.ReadIndex(key.Group, multiraft.ReadOptions{Follower: true}, func(_ raft.Index, err error) {
			r.mu.Lock()
			defer r.mu.Unlock()
			if err == nil {
				delete(r.catchingUp, key)
			} else {
				r.catchingUp[key] = false
			}
		})
	}
	return !isBehind
}

// hasReplayed checks whether a replica has replayed its log, and remembers it.
func (r *replays) hasReplayed(s multiraft.GroupStatus) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	if _, isBehind := r.catchingUp[s.Key]; !isBehind {
		return true
	}
	end, seen := r.replayEnd[s.Key]
	if !seen {
		end = s.Last
	}
	if s.Applied >= min(end, s.Last) { // A leader may have replaced the end of the log with fewer entries.
		end = 0
	}
	r.replayEnd[s.Key] = end
	return end == 0
}

// WaitReady returns nil when the node is ready, or the error of ctx. It calls report with what the
// node waits for, each time that changes. report may be nil.
func (n *Node) WaitReady(ctx context.Context, report func(waiting string)) error {
	lastReason, firstGroup := "", raft.GroupID(0)
	return pollUntil(ctx, func() bool {
		for {
			for group, reason := range n.waitReasons(firstGroup) {
				firstGroup = group // Do not check the earlier groups again each time.
				if reason != lastReason && report != nil {
					lastReason = reason
					report(lastReason)
				}
				return false
			}
			if firstGroup == 0 {
				return true
			}
			firstGroup = 0 // Check all groups once more.
		}
	})
}

// WaitConfigReplicas returns nil when the config group has at least count voters, or an error when
// ctx is done.
func (n *Node) WaitConfigReplicas(ctx context.Context, count int) error {
	err := pollUntil(ctx, func() bool {
		m := n.ctrl.Maps().Current()
		if m == nil {
			return false
		}
		voters := 0
		if g, ok := m.Group(raft.ConfigGroup); ok {
			for _, member := range g.Members {
				if !member.Learner {
					voters++
				}
			}
		}
		return voters >= count
	})
	if err != nil {
		return fmt.Errorf("the config group does not have %d replicas yet: %w", count, err)
	}
	return nil
}

// WaitRegistered returns nil when the node belongs to a cluster, or an error when ctx is done.
func (n *Node) WaitRegistered(ctx context.Context) error {
	if err := pollUntil(ctx, n.Initialized); err != nil {
		return fmt.Errorf("the node is not registered yet: %w", err)
	}
	return nil
}

// pollUntil calls isDone every readyCheckEvery, until that returns true or ctx is done.
func pollUntil(ctx context.Context, isDone func() bool) error {
	for !isDone() {
		if err := tick.Sleep(ctx, readyCheckEvery); err != nil {
			return err
		}
	}
	return nil
}
