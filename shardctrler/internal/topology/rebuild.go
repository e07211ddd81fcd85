package topology

import (
	"cmp"
	"slices"

	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// operationsPerMs is an upper bound for the operation IDs that a cluster can use in a millisecond. A map does not
// contain the last operation ID, so Rebuild derives a higher one from the time.
const operationsPerMs = 1_000

// Rebuild writes the records of a state that is derived from a shard map, as of a log index and a time in Unix
// milliseconds. It is the last resort if no replica of the config group can be read. A TakeOver command must follow. It
// puts all groups in doubt, so that they report what has changed since the map was made.
//
// History, pins, pending orders and the settings that nodes do not need are lost. Balancing is turned off, so that
// the planner does not undo what the lost pins and settings had achieved.
func Rebuild(w RecordWriter, m *shardmap.Map, index raft.Index, now int64) error {
	if m.Level < protocol.Level5 || m.Config == 0 {
		return Stalef("the shard map has no groups, or is from before feature level %d", protocol.Level5)
	}
	d := newDraft(new(State), index, now)
	d.ClusterID = m.ClusterID
	d.setLevel(m.Level)
	d.resetShards(len(m.Shards))
	copy(d.Shards, m.Shards)
	d.rebuildNodes(m.Nodes)
	d.rebuildGroups(m.Groups)
	d.rebuildUsers(m.Access)
	d.Policy = Policy{
		Replicas: uint64(m.GroupReplicas), Groups: uint64(len(d.DataGroups())), Paused: true,
		CopyRate: m.CopyRate, CopyMinRate: m.CopyMinRate, RightsTimeout: uint64(m.RightsTimeout.Milliseconds()), MasterName: m.MasterName,
		VerifyEvery: cmp.Or(m.VerifyEvery.Milliseconds(), -1), ClusterName: m.ClusterName, Hash: m.Hash, KeyspaceEvents: m.KeyspaceEvents,
	}
	d.Holds = Holds{Pause: m.Holds.Pause, Cancellation: m.Holds.Cancellation}
	d.LastOperation = OperationID(now * operationsPerMs)
	d.Lost = Lost{Nodes: Span{Through: uint64(d.LastNode)}, Moves: Span{Through: uint64(d.LastOperation)}}
	const reason = "the config group was unreadable, and was rebuilt from a shard map"
	put(d, &d.Configs, Config{Num: m.Config, Created: now, Reason: reason, Owners: d.Owners()})
	d.addEvent("rebuild-config", "cluster", reason)
	for _, kind := range []recordKind{recordSettings, recordLost, recordAccess, recordCertificates, recordHolds} {
		d.touched[recordKey{kind: kind}] = true
	}
	for key := range d.touched {
		if value, ok := d.record(key); ok {
			w.Set(key.encode(), value)
		}
	}
	return nil
}

// rebuildNodes adds nodes without their random IDs, which they supply when they register again.
func (d *draft) rebuildNodes(nodes []shardmap.Node) {
	for _, n := range nodes {
		r := Registration{
			Name: n.Name, Zone: n.Zone, Addr: n.Addr, GossipAddr: n.GossipAddr, RespAddr: n.RespAddr, HTTPAddr: n.HTTPAddr,
		}
		d.putNode(Node{Registration: r, ID: n.ID, State: shardmap.NodeDown, Since: d.Time})
		d.LastNode = max(d.LastNode, n.ID)
	}
}

func (d *draft) rebuildGroups(groups []shardmap.Group) {
	shards := d.ShardCounts()
	for _, mapGroup := range groups {
		g := Group{ID: mapGroup.ID, Members: slices.Clone(mapGroup.Members), Epoch: mapGroup.Epoch, Preferred: mapGroup.Preferred}
		g.Born = g.ID == raft.ConfigGroup || shards[g.ID] > 0
		for _, m := range g.Members {
			g.LastReplica = max(g.LastReplica, m.Replica)
		}
		d.putGroup(g)
		d.LastGroup = max(d.LastGroup, g.ID)
	}
}

// rebuildUsers limits the revisions to the applied index, because the map may be newer than the log.
func (d *draft) rebuildUsers(a shardmap.Access) {
	d.Access = Access{Revision: min(a.Revision, uint64(d.Applied)), Enforced: a.Enforced}
	d.certificates = a.Certificates
	for i, u := range a.Users {
		u.Revision = min(u.Revision, uint64(d.Applied))
		put(d, &d.Users, User{ID: uint64(i + 1), User: u})
	}
}
