package resp

import (
	"fmt"
	"slices"
	"time"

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

// redirection returns a MOVED error if the client should refresh its slot map, and "" otherwise. Only commands outside
// transactions whose keys share a hash slot are redirected, because clients cannot follow other redirects.
func (j *job) redirection() string {
	c := j.c
	if c.finder == nil || j.once != nil || c.session.watched != nil || j.cmd.is(inMulti) || j.cmd.Group == "pubsub" {
		return ""
	}
	keyPositions, _ := j.cmd.KeysOf(j.args)
	if len(keyPositions) == 0 {
		return ""
	}
	slot := hashslot.Slot(j.args[keyPositions[0]])
	if slices.ContainsFunc(keyPositions[1:], func(i int) bool { return hashslot.Slot(j.args[i]) != slot }) {
		return ""
	}
	var targetAddr string
	if roster := c.roster(); roster.LeadsToLeaders() {
		targetAddr = c.hints.RedirectAddr(roster, slot, c.hasOnlyOneCommand)
	} else {
		targetAddr = roster.RedirectAddr(slot, c.connectedAt)
	}
	if targetAddr == "" || c.redirects.RecordAndCheckStuck(j.args, time.Now()) {
		return ""
	}
	return fmt.Sprintf("MOVED %d %s", slot, targetAddr)
}

// hasOnlyOneCommand reports whether the command that is being dispatched is the only one that the client waits for.
func (c *conn) hasOnlyOneCommand() bool {
	return !c.input.parser.HasPartialCommand() && !c.pipe.hasIncompleteReplies()
}

func runMyID(j *job)         { j.reply(j.c.roster().MyID()) }
func runClusterSlots(j *job) { j.reply(j.c.roster().Slots()) }
func runClusterNodes(j *job) { j.reply(j.c.roster().Nodes()) }
func runClusterInfo(j *job)  { j.reply(j.c.roster().Info()) }

func runClusterShards(j *job) {
	_, usesTLS := j.c.nc.(handshaker)
	j.reply(j.c.roster().Shards(usesTLS))
}
