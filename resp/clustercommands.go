package resp

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/flotilla-kv/flotilla/internal/keys/reply"
	"github.com/flotilla-kv/flotilla/internal/redis/hashslot"
)

// clusterCommands returns the commands with which Redis Cluster clients discover the nodes. Only the finder port has
// them. See roster.go for how hash slots are assigned.
func clusterCommands() []*command {
	const accepted = "Accepted and without effect"
	return []*command{
		own("readonly", accepted, 0, always(reply.OK())),
		own("readwrite", accepted, 0, always(reply.OK())),
		own("asking", accepted, 0, always(reply.OK())),
		own("cluster", "Find the nodes that serve", 0, nil,
			own("cluster|slots", "The node for each range of slots", 0, report(runClusterSlots)),
			own("cluster|shards", "The slots of each node", 0, report(runClusterShards)),
			own("cluster|nodes", "The same as text", 0, report(runClusterNodes)),
			own("cluster|info", "Count slots and nodes", 0, runClusterInfo),
			own("cluster|myid", "ID of this node", 0, runMyID),
			own("cluster|keyslot", "The slot of a key", 0, func(j *job) { j.reply(reply.Int(int64(hashslot.Of(j.arg(2))))) }),
			own("cluster|replicas", "None: every node takes writes", 0, always(reply.Array())),
			own("cluster|slaves", "Likewise", 0, always(reply.Array())),
			own("cluster|help", "Describe CLUSTER's subcommands", 0, help(
				"SLOTS", "    Return the node for each range of slots.",
				"SHARDS", "    Return the slots of each node.",
				"NODES", "    Return the same as text.",
				"INFO", "    Count slots and nodes.",
				"MYID", "    Return the ID of this node.",
				"KEYSLOT <key>", "    Tell in which slot a key lies.",
				"REPLICAS <node-id>", "    Return an empty list: every node takes writes.")),
		),
	}
}

// redirection returns a MOVED error if the client should refresh its slot map, and "" otherwise. Only standalone
// commands on keys of one slot are redirected, because clients cannot follow other redirects.
func (j *job) redirection() string {
	c := j.c
	if c.finder == nil || j.once != nil || c.session.watched != nil || j.cmd.is(inMulti) || j.cmd.Group == "pubsub" {
		return ""
	}
	at, _ := j.cmd.KeysOf(j.args)
	if len(at) == 0 {
		return ""
	}
	slot := hashslot.Of(j.args[at[0]])
	to := c.roster().moved(slot, c.since)
	if to == nil || slices.ContainsFunc(at[1:], func(i int) bool { return hashslot.Of(j.args[i]) != slot }) {
		return ""
	}
	if c.redirected.stuck(j.args, time.Now()) {
		return ""
	}
	return fmt.Sprintf("MOVED %d %s", slot, to.finderAddr())
}

func runMyID(j *job) {
	r := j.c.roster()
	j.reply(reply.Text(r.all[r.self].runID))
}

func runClusterSlots(j *job) {
	r := j.c.roster()
	list := reply.Array()
	for _, s := range r.ranges() {
		m := &r.all[s.owner]
		node := reply.Array(reply.Text(m.host), reply.Int(int64(m.finderPort())), reply.Text(m.runID), reply.Map())
		list.Elems = append(list.Elems, reply.Array(reply.Int(int64(s.first)), reply.Int(int64(s.last)), node))
	}
	j.reply(list)
}

func runClusterShards(j *job) {
	r := j.c.roster()
	list := reply.Array()
	bounds := make([][]reply.Reply, len(r.all))
	for _, s := range r.ranges() {
		bounds[s.owner] = append(bounds[s.owner], reply.Int(int64(s.first)), reply.Int(int64(s.last)))
	}
	for _, i := range r.active {
		m := &r.all[i]
		node := texts("id", m.runID, "ip", m.host, "endpoint", m.host, "role", "master", "health", "online")
		port := reply.Int(int64(m.finderPort()))
		node.Elems = append(node.Elems, reply.Text("replication-offset"), reply.Int(0), reply.Text("port"), port)
		if _, tls := j.c.nc.(handshaker); tls {
			node.Elems = append(node.Elems, reply.Text("tls-port"), port)
		}
		list.Elems = append(list.Elems, reply.Map(reply.Text("slots"), reply.Array(bounds[i]...), reply.Text("nodes"), reply.Array(node)))
	}
	j.reply(list)
}

// runClusterNodes lists the nodes that take clients, and this one. There is no cluster bus, so its port is 0.
func runClusterNodes(j *job) {
	r := j.c.roster()
	ranges := make([]string, len(r.all))
	for _, s := range r.ranges() {
		ranges[s.owner] += fmt.Sprintf(" %d-%d", s.first, s.last)
	}
	var b strings.Builder
	for i := range r.all {
		m := &r.all[i]
		flags := "master"
		if i == r.self {
			flags = "myself,master"
		}
		if i == r.self || m.takesClients() {
			fmt.Fprintf(&b, "%s %s@0 %s - 0 0 %d connected%s\n", m.runID, m.finderAddr(), flags, m.id, ranges[i])
		}
	}
	j.reply(reply.Verbatim(b.String()))
}

func runClusterInfo(j *job) {
	r := j.c.roster()
	j.reply(reply.Verbatim(fmt.Sprintf("cluster_state:ok\r\ncluster_slots_assigned:%d\r\ncluster_slots_ok:%[1]d\r\ncluster_slots_pfail:0\r\ncluster_slots_fail:0\r\n"+
		"cluster_known_nodes:%d\r\ncluster_size:%[2]d\r\ncluster_current_epoch:%d\r\ncluster_my_epoch:%d\r\n", slots, len(r.active), r.all[len(r.all)-1].id, r.all[r.self].id)))
}
