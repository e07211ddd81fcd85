package resp

import (
	"fmt"
	"slices"
	"time"

	"github.com/flotilla-kv/flotilla/internal/keys/reply"
	"github.com/flotilla-kv/flotilla/internal/redis/hashslot"
)

// clusterCommands returns the commands with which Redis Cluster clients discover the nodes. Only the finder port has
// them. See package finder for how hash slots are assigned.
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
	to := c.roster().MovedTo(slot, c.since)
	if to == "" || slices.ContainsFunc(at[1:], func(i int) bool { return hashslot.Of(j.args[i]) != slot }) {
		return ""
	}
	if c.redirects.Stuck(j.args, time.Now()) {
		return ""
	}
	return fmt.Sprintf("MOVED %d %s", slot, to)
}

func runMyID(j *job)         { j.reply(j.c.roster().MyID()) }
func runClusterSlots(j *job) { j.reply(j.c.roster().Slots()) }
func runClusterNodes(j *job) { j.reply(j.c.roster().Nodes()) }
func runClusterInfo(j *job)  { j.reply(j.c.roster().Info()) }

func runClusterShards(j *job) {
	_, tls := j.c.nc.(handshaker)
	j.reply(j.c.roster().Shards(tls))
}
