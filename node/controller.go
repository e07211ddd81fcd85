package node

import (
	"cmp"
	"runtime"

	"google.golang.org/protobuf/proto"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/protocol/waits"
	"github.com/flotilla-kv/flotilla/internal/storage/disk"
	"github.com/flotilla-kv/flotilla/node/internal/damagecheck"
	"github.com/flotilla-kv/flotilla/node/internal/vitals"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/logstore"
	"github.com/flotilla-kv/flotilla/shardctrler"
)

// controllerOptions connects the controller with the rest of the node. The controller registers the node with the config
// group (the Raft group that manages the cluster), reports its health there, and keeps its shard map current.
func (n *Node) controllerOptions(identity logstore.Identity) shardctrler.Options {
	var floor raft.ReplicaID
	if identity.Recovery != nil {
		floor = identity.Recovery.Floor
	}
	recorder := vitals.NewRecorder(vitals.Sources{
		SharedBy:  n.options.SharedBy,
		Admission: n.admission,
		Store:     n.stores.states,
		Host:      n.host.Load,
		Requests:  n.servers.requests,
		Syncs:     n.metrics.Syncs,
		Damage:    n.damage.Counts,
		TLS:       n.security.Files,

		ConnectionRefusals: n.servers.refusedConnections,
		SpaceRefusals:      n.groupSpace.RefusedWrites,
		ArchivesOverdue:    n.archives.Overdue,
		InVirtualTime:      n.options.isInVirtualTime(),
	})
	return shardctrler.Options{
		Before: identity.Before,
		Floor:  floor,
		Registration: shardctrler.Registration{
			RandomID:   identity.RandomID,
			Name:       n.options.Name,
			Zone:       n.options.Zone,
			Addr:       n.listeners.addresses.GRPC,
			GossipAddr: n.listeners.addresses.Gossip,
			RespAddr:   n.listeners.addresses.RESP,
			HTTPAddr:   n.listeners.addresses.HTTP,
			Version:    release(),
		},
		Pacer:  n.pacer,
		Levels: n.levels,
		Users:  n.users,
		Home:   controllerHome{n},
		Shards: n.kv,
		Peers:  &n.gossip,
		Meet:   n.gossip.FindOthers,
		Silent: n.gossip.Silent,
		Joining: func() (obstacle, ignored string) {
			choice := n.gossip.Choice()
			return choice.Obstacle, choice.Ignored
		},
		ClusterName: n.options.ClusterName,

		StopCauses: n.gossip.StopCauses,

		CertificateNames:   n.security.Names,
		ClientsWithoutUser: func() []*flotillav1.SeenClient { return n.servers.guard.ClientsWithoutUser() },

		Dial:  n.connector.Calls.Get,
		Alive: func(id raft.NodeID) bool { return n.transport.Alive(id) || n.connector.Relay.HasRelayedConn(id) },
		Heard: func(id raft.NodeID) bool {
			serves, current := n.transport.ForNode.Serves(id)
			isKnownToServe := serves && current
			return n.transport.Alive(id) || isKnownToServe
		},
		IsRateLimited: func() bool { return n.transport.IsSnapshotRateLimiting() || n.kv.IsCopyRateLimiting() },

		Concerns: n.concerns,
		Vitals:   recorder.Measure,
		Checker: &damagecheck.Checker{
			Self:     n.view.Self,
			Host:     n.host.Load,
			Groups:   n.kv,
			States:   n.stores.states,
			Files:    n.stores.checker,
			Findings: n.damage,
			Life:     n.life.ctx,
		},
		Failures: n.failures.Report,
		Disk:     n.stores.diskSpace.Space().Size,
		Reserve:  disk.ReserveBytes,
		Cores:    cmp.Or(n.options.Cores, runtime.GOMAXPROCS(0)),
		Requests: func(after int64) []*flotillav1.Requests { return n.servers.history.SamplesAfter(after) },

		Millicores:   n.options.Millicores,
		CPU:          n.options.CPU,
		SlowRequests: n.slowRequests,

		OnUsersRecovered: n.newerUsers.Remove,

		LastMap: identity.LastNodes,
		SaveMap: n.identity.saveMap,
		Logger:  n.logger,
	}
}

// controllerHome is the node as its controller sees it.
type controllerHome struct{ *Node }

// Readiness implements shardctrler.Home.
func (n controllerHome) Readiness() (ready bool, waitingFor []*flotillav1.Wait) {
	waiting := n.readiness.Waits()
	if host := n.host.Load(); host != nil && host.SlowDisk() {
		reason := "its slow disk to recover; other nodes lead its groups meanwhile"
		if n.stores.diskSpace.Level() != disk.SpaceAmple {
			reason = "free space on its disk; other nodes lead its groups meanwhile"
		}
		waiting = append(waiting, waits.New(reason))
	}
	if len(waiting) > 0 {
		return false, waiting
	}
	return true, n.readiness.NewReplicasWaitFor()
}

// slowRequests returns the last slow requests at both ports.
func (n *Node) slowRequests() []*flotillav1.SlowRequest {
	all := n.servers.resp.SlowRequests()
	slow, _ := n.servers.calls.Slow.Items()
	for _, r := range slow {
		all = append(all, proto.CloneOf(r))
	}
	self, m := n.view.Self(), n.view.Map()
	for _, r := range all {
		r.NodeId = uint64(self)
		if m != nil && r.Shard != nil && r.GetShard() < uint64(len(m.Shards)) && r.Group == 0 {
			r.Group = uint64(m.Shards[r.GetShard()].Group)
		}
	}
	return all
}
