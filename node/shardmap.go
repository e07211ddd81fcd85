package node

import (
	"math"

	"github.com/flotilla-kv/flotilla/node/internal/assignments"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// newAssignments connects the follower of the shard map with the other parts.
func (n *Node) newAssignments() *assignments.Follower {
	last := new(appliedSettings)
	return assignments.New(assignments.Options{
		Identity:   n.ctrl.Identity,
		Addr:       n.listeners.addresses.GRPC,
		Controller: n.ctrl,
		Transport:  n.transport,
		Members:    n.gossip.ListedMembers,

		Host:         n.host.Load,
		Spec:         n.replicaSpec,
		OnRemoved:    n.kv.RemoveGroup,
		HasLostVotes: n.stores.log.Lost,

		ApplySettings: func(m *shardmap.Map) error { return n.applySettings(m, last) },
		Go:            n.life.run,
		Fail:          n.fail,
		Logger:        n.logger,
	})
}

// appliedSettings holds the settings that are passed on only when they change. Only the follower of the map uses it.
type appliedSettings struct {
	// copyRate and copyMinRate are those of the last map.
	copyRate, copyMinRate uint64
	// clusterName is the name that was last announced, or nil before the first map.
	clusterName *string
}

// applySettings passes the settings in a shard map to the parts that they concern.
func (n *Node) applySettings(m *shardmap.Map, last *appliedSettings) error {
	if err := n.followLevel(m); err != nil {
		return err
	}
	n.traffic.Update(m)
	n.gossip.SetHighWater(m.Revision)
	n.peerMemory.Update(m, n.view.Self(), n.gossip.ListedMembers(m))
	if name := m.ClusterName; last.clusterName == nil || *last.clusterName != name {
		last.clusterName = &name
		if err := n.identity.announce(n.gossip.Gossip, n.meta); err != nil {
			n.logger.Warn("cannot announce the name of the cluster", "error", err)
		}
	}
	n.stores.checker.SetPeriod(m.VerifyEvery)
	if m.CopyRate != last.copyRate || m.CopyMinRate != last.copyMinRate {
		last.copyRate = m.CopyRate
		last.copyMinRate = m.CopyMinRate
		n.setCopyRates(int64(min(m.CopyMinRate, math.MaxInt64)), int64(min(m.CopyRate, math.MaxInt64)))
	}
	return nil
}

// setCopyRates bounds the rate of the snapshots that this node sends, and separately the rate of the shards that it
// imports. It also applies to running copies. 0 means no bound. maxRate wins over minRate.
func (n *Node) setCopyRates(minRate, maxRate int64) {
	if maxRate > 0 {
		minRate = min(minRate, maxRate)
	}
	n.pacer.SetMinRate(minRate)
	n.transport.SetSnapshotRate(int(min(maxRate, math.MaxInt)))
	n.kv.SetCopyRate(maxRate)
}
