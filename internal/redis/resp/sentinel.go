package resp

import (
	"strconv"

	"github.com/flotilla-kv/flotilla/internal/keys/reply"
)

// sentinelCommand is the command SENTINEL of the finder port. Every node is a Sentinel, and the master is the Redis port of some node.
func sentinelCommand() *command {
	return newCommand("sentinel", "Find a node that serves", 0, nil,
		newCommand("sentinel|get-master-addr-by-name", "Host and port of the node for this client", 0, runSentinelAddr),
		newCommand("sentinel|master", "Describe that node", 0, withMasterName((*job).describeMaster)),
		newCommand("sentinel|masters", "The same in a list", 0, func(j *job) { j.reply(reply.Array(j.describeMaster())) }),
		newCommand("sentinel|replicas", "None: every node takes writes", 0, withMasterName(func(*job) reply.Reply { return reply.Array() })),
		newCommand("sentinel|slaves", "Likewise", 0, withMasterName(func(*job) reply.Reply { return reply.Array() })),
		newCommand("sentinel|sentinels", "The other nodes", 0, withMasterName((*job).describeSentinels)),
		newCommand("sentinel|ckquorum", "Count the nodes that serve", 0, withMasterName(func(j *job) reply.Reply {
			return reply.Status("OK " + strconv.Itoa(j.c.topology().ActiveCount()) + " usable Sentinels. Quorum and failover authorization can be reached")
		})),
		newCommand("sentinel|myid", "ID of this node", 0, runMyID),
		newCommand("sentinel|help", "Describe SENTINEL's subcommands", 0, help(
			"GET-MASTER-ADDR-BY-NAME <name>", "    Return the host and port of the node for this client.",
			"MASTER <name>", "    Describe the node for this client.",
			"MASTERS", "    Return a list that contains only the node for this client.",
			"REPLICAS <name>", "    Return an empty list: every node takes writes.",
			"SENTINELS <name>", "    Describe the other nodes.",
			"CKQUORUM <name>", "    Count the nodes that serve clients.",
			"MYID", "    Return the ID of this node.")),
	)
}

func runSentinelAddr(j *job) {
	if string(j.arg(2)) != j.c.topology().MasterName() {
		j.reply(reply.NullArray())
		return
	}
	j.reply(j.c.topology().MasterAddr(j.c.mailbox.clientAddr))
}

// withMasterName returns the handler for a subcommand whose argument is a master name.
func withMasterName(makeReply func(*job) reply.Reply) func(*job) {
	return func(j *job) {
		if string(j.arg(2)) != j.c.topology().MasterName() {
			j.fail("ERR No such master with that name")
			return
		}
		j.reply(makeReply(j))
	}
}

func (j *job) describeMaster() reply.Reply    { return j.c.topology().Master(j.c.mailbox.clientAddr) }
func (j *job) describeSentinels() reply.Reply { return j.c.topology().Sentinels() }
