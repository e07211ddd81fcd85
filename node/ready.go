package node

import (
	"context"
	"fmt"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/node/internal/readiness"
	"github.com/flotilla-kv/flotilla/raft"
)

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

// WaitConfigReplicas returns nil when the config group has at least count voters, or an error when
// ctx is done.
func (n *Node) WaitConfigReplicas(ctx context.Context, count int) error {
	err := readiness.PollUntil(ctx, func() bool {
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
	if err := readiness.PollUntil(ctx, n.Initialized); err != nil {
		return fmt.Errorf("the node is not registered yet: %w", err)
	}
	return nil
}

// WaitingFor lists what the node still waits for before it is ready. The list is empty if the node
// is registered and has the shard map, the first groups exist, and every group with a replica here
// has a leader, has caught up with what happened before and during the start, and knows its shards.
// A node that is stopping is not ready. New replicas that no client depends on yet do not count.
func (n *Node) WaitingFor() []string {
	return n.readiness.WaitingFor()
}

// WaitingBesidesQuorums is like WaitingFor, but ignores the groups that no node can lead,
// because other nodes are down or have lost log entries. A node that reaches no other one
// may be cut off itself, so it lists those groups too.
func (n *Node) WaitingBesidesQuorums(ctx context.Context) []string {
	return n.readiness.WaitingBesidesQuorums(ctx)
}

// WaitReady returns nil when the node is ready, or the error of ctx. It calls report with what the
// node waits for, each time that changes. report may be nil.
func (n *Node) WaitReady(ctx context.Context, report func(waiting string)) error {
	return n.readiness.WaitReady(ctx, report)
}

// newReadiness connects the tracker of the node's readiness with the other parts.
func (n *Node) newReadiness() *readiness.Tracker {
	return readiness.New(readiness.Options{
		View:             n.view,
		Controller:       n.ctrl,
		Host:             n.host.Load,
		KnowsShards:      n.kv.Born,
		UnreachableSeeds: n.gossip.Lonely,
		HearsOthers:      func() bool { return len(n.transport.Clocks()) > 1 },
		HasLostVotes:     n.stores.log.Lost,
		DelaysClients:    func() bool { return !isClosed(n.users.Held()) },
		IsFinderKnown:    n.servers.finderKnown.Load,
		IsStopping:       n.life.stopping.Load,
	})
}
