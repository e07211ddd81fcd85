package resp

import (
	"strconv"

	"github.com/flotilla-kv/flotilla/internal/keys/reply"
)

// sentinelCommand is the command SENTINEL of the finder port. Every node is a Sentinel, and the master is the Redis port of some node.
func sentinelCommand() *command {
	return own("sentinel", "Find a node that serves", 0, nil,
		own("sentinel|get-master-addr-by-name", "Host and port of the node for this client", 0, runSentinelAddr),
		own("sentinel|master", "Describe that node", 0, ofMaster((*job).describeMaster)),
		own("sentinel|masters", "The same in a list", 0, func(j *job) { j.reply(reply.Array(j.describeMaster())) }),
		own("sentinel|replicas", "None: every node takes writes", 0, ofMaster(func(*job) reply.Reply { return reply.Array() })),
		own("sentinel|slaves", "Likewise", 0, ofMaster(func(*job) reply.Reply { return reply.Array() })),
		own("sentinel|sentinels", "The other nodes", 0, ofMaster((*job).describeSentinels)),
		own("sentinel|ckquorum", "Count the nodes that serve", 0, ofMaster(func(j *job) reply.Reply {
			return reply.Status("OK " + strconv.Itoa(len(j.c.roster().active)) + " usable Sentinels. Quorum and failover authorization can be reached")
		})),
		own("sentinel|myid", "ID of this node", 0, runMyID),
		own("sentinel|help", "Describe SENTINEL's subcommands", 0, help(
			"GET-MASTER-ADDR-BY-NAME <name>", "    Return the host and port of the node for this client.",
			"MASTER <name>", "    Describe that node.",
			"MASTERS", "    Return a list with that node.",
			"REPLICAS <name>", "    Return an empty list: every node takes writes.",
			"SENTINELS <name>", "    Describe the other nodes.",
			"CKQUORUM <name>", "    Count the nodes that serve.",
			"MYID", "    Return the ID of this node.")),
	)
}

func runSentinelAddr(j *job) {
	if string(j.arg(2)) != j.c.roster().masterName {
		j.reply(reply.NullArray())
		return
	}
	m := j.c.roster().master(j.c.mailbox.clientAddr)
	j.reply(reply.Array(reply.Text(m.host), reply.Text(strconv.Itoa(m.port))))
}

// ofMaster returns the handler for a subcommand whose argument is a master name.
func ofMaster(answer func(*job) reply.Reply) func(*job) {
	return func(j *job) {
		if string(j.arg(2)) != j.c.roster().masterName {
			j.fail("ERR No such master with that name")
			return
		}
		j.reply(answer(j))
	}
}

func (j *job) describeMaster() reply.Reply {
	r := j.c.roster()
	m := r.master(j.c.mailbox.clientAddr)
	return texts("name", r.masterName, "ip", m.host, "port", strconv.Itoa(m.port), "runid", m.runID,
		"flags", "master", "role-reported", "master", "config-epoch", "0", "num-slaves", "0",
		"num-other-sentinels", strconv.Itoa(len(j.describeSentinels().Elems)), "quorum", "1")
}

func (j *job) describeSentinels() reply.Reply {
	r := j.c.roster()
	list := reply.Array()
	for _, i := range r.active {
		if m := &r.all[i]; i != r.self {
			list.Elems = append(list.Elems, texts("name", m.runID, "ip", m.host, "port", strconv.Itoa(m.finderPort()), "runid", m.runID, "flags", "sentinel"))
		}
	}
	return list
}

// texts returns a map reply from alternating names and values.
func texts(words ...string) reply.Reply {
	r := reply.Map()
	for _, w := range words {
		r.Elems = append(r.Elems, reply.Text(w))
	}
	return r
}
