package finder

import (
	"fmt"
	"net/netip"
	"strconv"
	"strings"

	"github.com/flotilla-kv/flotilla/internal/keys/reply"
)

// MyID returns the reply to CLUSTER MYID and SENTINEL MYID.
func (r *Topology) MyID() reply.Reply { return reply.Text(r.nodes[r.self].runID) }

// Slots returns the reply to CLUSTER SLOTS.
func (r *Topology) Slots() reply.Reply {
	list := reply.Array()
	for _, s := range r.ranges() {
		owner := &r.nodes[s.owner]
		node := reply.Array(reply.Text(owner.host), reply.Int(int64(owner.finderPort())), reply.Text(owner.runID), reply.Map())
		list.Elems = append(list.Elems, reply.Array(reply.Int(int64(s.first)), reply.Int(int64(s.last)), node))
	}
	return list
}

// Shards returns the reply to CLUSTER SHARDS. usesTLS is true if the client uses TLS. A node that takes no clients is left
// out. In a shard of its own it would look like a master without a successor, and go-redis would then refuse all commands
// that go to each master.
func (r *Topology) Shards(usesTLS bool) reply.Reply {
	list := reply.Array()
	bounds := make([][]reply.Reply, len(r.nodes))
	for _, s := range r.ranges() {
		bounds[s.owner] = append(bounds[s.owner], reply.Int(int64(s.first)), reply.Int(int64(s.last)))
	}
	for i := range r.nodes {
		listed := &r.nodes[i]
		if !listed.takesClients() {
			continue
		}
		node := textMap("id", listed.runID, "ip", listed.host, "endpoint", listed.host, "role", "master", "health", "online")
		port := reply.Int(int64(listed.finderPort()))
		node.Elems = append(node.Elems, reply.Text("replication-offset"), reply.Int(0), reply.Text("port"), port)
		if usesTLS {
			node.Elems = append(node.Elems, reply.Text("tls-port"), port)
		}
		list.Elems = append(list.Elems, reply.Map(reply.Text("slots"), reply.Array(bounds[i]...), reply.Text("nodes"), reply.Array(node)))
	}
	return list
}

// Nodes returns the reply to CLUSTER NODES. Another node that takes no clients looks like a failed master whose slots have
// been taken over. If it vanished instead, clients such as Nchan would keep waiting for it. There is no cluster bus, so the
// bus port is 0.
func (r *Topology) Nodes() reply.Reply {
	ranges := make([]string, len(r.nodes))
	for _, s := range r.ranges() {
		ranges[s.owner] += fmt.Sprintf(" %d-%d", s.first, s.last)
	}
	var b strings.Builder
	for i := range r.nodes {
		listed := &r.nodes[i]
		flags, link := "master", "connected"
		switch {
		case i == r.self:
			flags = "myself,master"
		case !listed.takesClients():
			flags, link = "master,fail", "disconnected"
		}
		fmt.Fprintf(&b, "%s %s@0 %s - 0 0 %d %s%s\n", listed.runID, listed.finderAddr(), flags, listed.id, link, ranges[i])
	}
	return reply.Verbatim(b.String())
}

// Info returns the reply to CLUSTER INFO.
func (r *Topology) Info() reply.Reply {
	return reply.Verbatim(fmt.Sprintf("cluster_state:ok\r\ncluster_slots_assigned:%d\r\ncluster_slots_ok:%[1]d\r\ncluster_slots_pfail:0\r\ncluster_slots_fail:0\r\n"+
		"cluster_known_nodes:%d\r\ncluster_size:%d\r\ncluster_current_epoch:%d\r\ncluster_my_epoch:%d\r\n",
		slotCount, len(r.nodes), len(r.active), r.nodes[len(r.nodes)-1].id, r.nodes[r.self].id))
}

// MasterName returns the only master name that Sentinel clients can ask for.
func (r *Topology) MasterName() string { return r.masterName }

// ActiveCount returns the number of nodes that take clients.
func (r *Topology) ActiveCount() int { return len(r.active) }

// MasterAddr returns the reply to SENTINEL GET-MASTER-ADDR-BY-NAME for a client.
func (r *Topology) MasterAddr(client netip.Addr) reply.Reply {
	master := r.master(client)
	return reply.Array(reply.Text(master.host), reply.Text(strconv.Itoa(master.port)))
}

// Master returns the reply to SENTINEL MASTER for a client.
func (r *Topology) Master(client netip.Addr) reply.Reply {
	master := r.master(client)
	return textMap("name", r.masterName, "ip", master.host, "port", strconv.Itoa(master.port), "runid", master.runID,
		"flags", "master", "role-reported", "master", "config-epoch", "0", "num-slaves", "0",
		"num-other-sentinels", strconv.Itoa(len(r.nodes)-1), "quorum", "1")
}

// Sentinels returns the reply to SENTINEL SENTINELS.
func (r *Topology) Sentinels() reply.Reply {
	list := reply.Array()
	for i := range r.nodes {
		if sentinel := &r.nodes[i]; i != r.self {
			flags := "sentinel"
			if !sentinel.takesClients() {
				flags = "s_down,sentinel,disconnected"
			}
			list.Elems = append(list.Elems, textMap("name", sentinel.runID, "ip", sentinel.host, "port", strconv.Itoa(sentinel.finderPort()), "runid", sentinel.runID, "flags", flags))
		}
	}
	return list
}

// textMap returns a map reply from alternating names and values.
func textMap(words ...string) reply.Reply {
	r := reply.Map()
	for _, w := range words {
		r.Elems = append(r.Elems, reply.Text(w))
	}
	return r
}
