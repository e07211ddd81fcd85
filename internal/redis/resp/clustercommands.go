package resp

import (
	"github.com/flotilla-kv/flotilla/internal/base/hashslot"
	"github.com/flotilla-kv/flotilla/internal/keys/reply"
)

// clusterCommands returns the commands with which Redis Cluster clients discover the nodes. Only the finder port has
// them. See package finder for how hash slots are assigned.
func clusterCommands() []*command {
	const noEffectSummary = "Accepted and without effect"
	return []*command{
		newCommand("readonly", noEffectSummary, 0, always(reply.OK())),
		newCommand("readwrite", noEffectSummary, 0, always(reply.OK())),
		newCommand("asking", noEffectSummary, 0, always(reply.OK())),
		newCommand("cluster", "Find the nodes that serve", 0, nil,
			newCommand("cluster|slots", "The node for each range of slots", 0, withLargeReply(runClusterSlots)),
			newCommand("cluster|shards", "The slots of each node", 0, withLargeReply(runClusterShards)),
			newCommand("cluster|nodes", "The same as text", 0, withLargeReply(runClusterNodes)),
			newCommand("cluster|info", "Count slots and nodes", 0, runClusterInfo),
			newCommand("cluster|myid", "ID of this node", 0, runMyID),
			newCommand("cluster|keyslot", "The slot of a key", 0, func(j *job) { j.reply(reply.Int(int64(hashslot.Slot(j.arg(2))))) }),
			newCommand("cluster|replicas", "None: every node takes writes", 0, always(reply.Array())),
			newCommand("cluster|slaves", "Likewise", 0, always(reply.Array())),
			newCommand("cluster|help", "Describe CLUSTER's subcommands", 0, help(
				"SLOTS", "    Return the node for each range of slots.",
				"SHARDS", "    Return the slots of each node.",
				"NODES", "    Return the nodes and their slots as text.",
				"INFO", "    Count slots and nodes.",
				"MYID", "    Return the ID of this node.",
				"KEYSLOT <key>", "    Return the slot of a key.",
				"REPLICAS <node-id>", "    Return an empty list: every node takes writes.")),
		),
	}
}

func runMyID(j *job)         { j.reply(j.c.topology().MyID()) }
func runClusterSlots(j *job) { j.reply(j.c.topology().Slots()) }
func runClusterNodes(j *job) { j.reply(j.c.topology().Nodes()) }
func runClusterInfo(j *job)  { j.reply(j.c.topology().Info()) }

func runClusterShards(j *job) {
	_, usesTLS := j.c.nc.(handshaker)
	j.reply(j.c.topology().Shards(usesTLS))
}
