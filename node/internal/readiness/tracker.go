package readiness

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
	"github.com/flotilla-kv/flotilla/internal/protocol/waits"
	"github.com/flotilla-kv/flotilla/node/internal/clusterview"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/multiraft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// Controller is the part of shardctrler.Controller that a Tracker uses.
type Controller interface {
	WaitingFor() []string
	GetStatus(context.Context, *flotillav1.GetStatusRequest) (*flotillav1.ClusterStatus, error)
}

// Options has the facts from which a Tracker decides. None of the functions may block.
type Options struct {
	View       *clusterview.View
	Controller Controller
	// Host returns nil before the node has an identity.
	Host func() *multiraft.Host
	// KnowsShards reports whether the node's replica of a group knows the group's shards.
	KnowsShards func(raft.GroupID) bool
	// UnreachableSeeds lists the addresses to join, if no node responds at any of them.
	UnreachableSeeds func() []string
	// HearsOthers reports whether another node responds to pings.
	HearsOthers func() bool
	// HasLostVotes reports whether the log has lost entries and votes.
	HasLostVotes func() bool
	// DelaysClients reports whether the node's ports still wait for the latest users.
	DelaysClients func() bool
	// IsFinderKnown reports whether the finder port is open, or known to stay closed.
	IsFinderKnown func() bool
	IsStopping    func() bool
}

// Tracker decides whether a node is ready, for /readyz and the gRPC health service, and lists what it still waits for.
// After a restart that includes its replicas catching up, so that a rolling restart may then stop the next node.
type Tracker struct {
	options Options
	replays replays
}

// New returns the tracker of a starting node.
func New(o Options) *Tracker { return &Tracker{options: o, replays: newReplays()} }

// AddExisting records a replica that existed before the start. The node is not ready until it has caught up.
func (t *Tracker) AddExisting(key raft.ReplicaKey) { t.replays.addExisting(key) }

// readyCheckEvery is how often WaitReady checks. The things that it waits for change in many places, and
// a check is cheap.
const readyCheckEvery = 20 * time.Millisecond

// waitReasonsMax limits the result of WaitingFor, because thousands of groups may wait for the same
// thing.
const waitReasonsMax = 20

// WaitingFor lists what the node still waits for before it is ready; see node.Node.WaitingFor.
func (t *Tracker) WaitingFor() []string { return waits.Texts(t.Waits()) }

// Waits is like WaitingFor, with the kind of each wait.
func (t *Tracker) Waits() []*flotillav1.Wait {
	return t.listWaitReasons(func(raft.GroupID) bool { return true })
}

// WaitingBesidesQuorums is like WaitingFor, but ignores the groups that no node can lead,
// because other nodes are down or have lost log entries. A node that reaches no other one
// may be cut off itself, so it lists those groups too.
func (t *Tracker) WaitingBesidesQuorums(ctx context.Context) []string {
	status := sync.OnceValue(func() *flotillav1.ClusterStatus {
		ctx, cancel := context.WithTimeout(ctx, time.Second) // Probes have short timeouts.
		defer cancel()
		s, _ := t.options.Controller.GetStatus(ctx, &flotillav1.GetStatusRequest{}) // After an error, every group counts.
		return s
	})
	return waits.Texts(t.listWaitReasons(func(group raft.GroupID) bool {
		switch {
		case group == 0 || t.options.View.IsAlone():
			return true
		case !t.options.View.HasQuorum(group):
			return false
		}
		local, running := t.options.Host().Status(group)
		return !running || local.Leader.Node != 0 || !isLeaderless(status(), group, t.options.View.Pings.Alive)
	}))
}

// Serves reports whether the node is ready; see WaitingFor.
func (t *Tracker) Serves() bool {
	for range t.waitReasons(0) {
		return false
	}
	return true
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
func (t *Tracker) listWaitReasons(includes func(raft.GroupID) bool) (waiting []*flotillav1.Wait) {
	for reason := range t.waitReasons(0) {
		if !includes(raft.GroupID(reason.Group)) {
			continue
		}
		if len(waiting) == waitReasonsMax {
			return append(waiting, &flotillav1.Wait{Kind: flotillav1.Wait_OMITTED, Text: "more of the same kind"})
		}
		waiting = append(waiting, reason)
	}
	return waiting
}

// waitReasons yields what the node still waits for, each with its group, or 0 if it concerns the whole
// node. It skips the groups with IDs below firstGroup.
func (t *Tracker) waitReasons(firstGroup raft.GroupID) iter.Seq[*flotillav1.Wait] {
	return func(yield func(*flotillav1.Wait) bool) {
		if reason := t.standstillReason(); reason != "" {
			yield(waits.New(reason))
			return
		}
		if t.options.IsStopping() {
			yield(waits.New("a restart: the node is stopping"))
			return
		}
		if waiting := t.options.Controller.WaitingFor(); len(waiting) > 0 {
			yield(waits.New(strings.Join(waiting, ", ") + t.joinTrouble()))
			return
		}
		host, m := t.options.Host(), t.options.View.Map()
		if host == nil || m == nil {
			yield(waits.New("the shard map"))
			return
		}
		if !slices.ContainsFunc(m.Shards, func(a shardmap.Assignment) bool { return a.Group != 0 }) {
			yield(waits.New("the first groups: more nodes must join"))
			return
		}
		if t.options.DelaysClients() {
			yield(waits.New("the latest users"))
			return
		}
		if !t.options.IsFinderKnown() {
			yield(waits.New("the finder port"))
			return
		}
		self := t.options.View.Self()
		if reason := t.isolationReason(m, self); reason != "" && !yield(waits.New(reason)) {
			return
		}
		for key := range m.Replicas(self) {
			if key.Group < firstGroup {
				continue
			}
			if reason := t.groupWaitsFor(host, key); reason != nil && !t.isNew(m, key) && !yield(reason) {
				return
			}
		}
	}
}

// standstillReason returns what the node waits for if a part of its host makes no progress, or "" if all
// parts do. Tracker.waitReasons must check it first, because other checks may depend on the stuck part and
// block.
func (t *Tracker) standstillReason() string {
	host := t.options.Host()
	if host == nil {
		return ""
	}
	stuckPart := host.Stuck()
	if stuckPart == "" {
		return ""
	}
	return stuckPart + " to make progress; other nodes lead its groups meanwhile"
}

// joinTrouble returns a message for the operator if no node responds at the --join addresses. It
// returns "" if one responds, or if there are no such addresses. It is meant for a node that does
// not belong to a cluster yet.
func (t *Tracker) joinTrouble() string {
	unreachable := t.options.UnreachableSeeds()
	if len(unreachable) == 0 {
		return ""
	}
	return fmt.Sprintf("; cannot reach any --join address (gossip listens on the gRPC port + 1): %s; if the cluster exists, do not run init", strings.Join(unreachable, ", "))
}

// isolationReason returns a message for the operator if this node finds no other node of its cluster, and one
// of its groups therefore lacks a majority. Otherwise it returns "".
func (t *Tracker) isolationReason(m *shardmap.Map, self raft.NodeID) string {
	unreachable := t.options.UnreachableSeeds()
	if len(unreachable) == 0 || t.options.HearsOthers() {
		return ""
	}
	for key := range m.Replicas(self) {
		if !t.options.View.HasQuorum(key.Group) {
			return fmt.Sprintf("the other nodes of the cluster: none answers at %s. If they have new addresses, restart this node with --join and the gossip address of one of them", strings.Join(unreachable, ", "))
		}
	}
	return ""
}

// isNew reports whether a replica is a learner, or belongs to a group that was added and
// has no shards yet. The node serves all requests without such a replica. It must not count
// for readiness: all nodes may get one at the same time and a copy can take hours, which
// would leave a load balancer without any node.
func (t *Tracker) isNew(m *shardmap.Map, key raft.ReplicaKey) bool {
	g, _ := m.Group(key.Group)
	if slices.ContainsFunc(g.Members, func(member shardmap.Member) bool { return member.Replica == key.Replica && member.Learner }) {
		return true
	}
	return key.Group != raft.ConfigGroup && t.replays.isReady(key) &&
		!slices.ContainsFunc(m.Shards, func(a shardmap.Assignment) bool { return a.Group == key.Group })
}

// NewReplicasWaitFor lists what the replicas that WaitingFor ignores are waiting for, so that the status can show it.
func (t *Tracker) NewReplicasWaitFor() (waiting []*flotillav1.Wait) {
	host, m := t.options.Host(), t.options.View.Map()
	if host == nil || m == nil {
		return nil
	}
	self := t.options.View.Self()
	for key := range m.Replicas(self) {
		if reason := t.groupWaitsFor(host, key); reason != nil && t.isNew(m, key) {
			waiting = append(waiting, reason)
		}
		if len(waiting) == waitReasonsMax {
			break
		}
	}
	return waiting
}

// groupWaitsFor returns what a replica assigned to this node waits for, or nil if it is ready.
func (t *Tracker) groupWaitsFor(host *multiraft.Host, key raft.ReplicaKey) *flotillav1.Wait {
	knowsShards := key.Group == raft.ConfigGroup || t.options.KnowsShards(key.Group)
	if _, _, hasLeader := host.Leader(key.Group); hasLeader && knowsShards && t.options.View.HasQuorum(key.Group) && t.replays.isReady(key) {
		return nil // This is the usual case, which needs no request to the group's worker.
	}
	waitFor := func(format string, args ...any) *flotillav1.Wait {
		return &flotillav1.Wait{Group: uint64(key.Group), Text: fmt.Sprintf(format, args...)}
	}
	status, running := host.Status(key.Group)
	sleepsWithoutQuorum := status.Asleep && !status.HasQuorum
	switch {
	case running && status.Damage == raft.Halted && !t.replays.isReady(key):
		return waitFor("the repair of its damaged replica of group %d: flotilla status says whether that needs an operator", key.Group)
	case !running && t.options.HasLostVotes():
		return waitFor("replica %d of group %d to be replaced: this node has lost log entries and votes", key.Replica, key.Group)
	case !running:
		return waitFor("the replica of group %d to start", key.Group)
	case status.Leader.Node == 0 || sleepsWithoutQuorum:
		return waits.ForLeader(uint64(key.Group))
	case !t.replays.hasReplayed(status):
		return waitFor("the log of group %d to be replayed", key.Group)
	case !knowsShards:
		return waitFor("the shards of group %d", key.Group)
	case !t.replays.hasCaughtUp(host, key):
		return waitFor("the replica of group %d to catch up with its leader", key.Group)
	}
	return nil
}

// WaitReady returns nil when the node is ready, or the error of ctx. It calls report with what the
// node waits for, each time that changes. report may be nil.
func (t *Tracker) WaitReady(ctx context.Context, report func(waiting string)) error {
	lastReason, firstGroup := "", raft.GroupID(0)
	return PollUntil(ctx, func() bool {
		for {
			for reason := range t.waitReasons(firstGroup) {
				firstGroup = raft.GroupID(reason.Group) // Do not check the earlier groups again each time.
				if reason.Text != lastReason && report != nil {
					lastReason = reason.Text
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

// PollUntil calls isDone every readyCheckEvery, until that returns true or ctx is done.
func PollUntil(ctx context.Context, isDone func() bool) error {
	for !isDone() {
		if err := tick.Sleep(ctx, readyCheckEvery); err != nil {
			return err
		}
	}
	return nil
}
