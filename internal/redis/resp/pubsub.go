package resp

import (
	"github.com/flotilla-kv/flotilla/internal/keys/reply"
	"github.com/flotilla-kv/flotilla/internal/redis/pubsub"
)

func pubsubCommands() []*command {
	subscribe := func(space pubsub.Space) func(*job) { return func(j *job) { runSubscribe(j, space) } }
	unsubscribe := func(space pubsub.Space) func(*job) { return func(j *job) { runUnsubscribe(j, space) } }
	return []*command{
		newCommand("subscribe", "Get the messages of channels", notInMulti, subscribe(pubsub.Channels)),
		newCommand("psubscribe", "Get the messages of channels that match patterns", notInMulti, subscribe(pubsub.Patterns)),
		newCommand("ssubscribe", "Get the messages of shard channels", notInMulti, subscribe(pubsub.ShardChannels)),
		newCommand("unsubscribe", "End subscriptions to channels", notInMulti, unsubscribe(pubsub.Channels)),
		newCommand("punsubscribe", "End subscriptions to patterns", notInMulti, unsubscribe(pubsub.Patterns)),
		newCommand("sunsubscribe", "End subscriptions to shard channels", notInMulti, unsubscribe(pubsub.ShardChannels)),
		newCommand("pubsub", "Describe the subscriptions of all clients", 0, nil,
			newCommand("pubsub|channels", "Channels with subscribers", 0, withLargeReply(listChannels(pubsub.Channels))),
			newCommand("pubsub|numsub", "Numbers of subscribers", 0, countSubscribers(pubsub.Channels)),
			newCommand("pubsub|numpat", "Number of patterns", 0, runNumPat),
			newCommand("pubsub|shardchannels", "Shard channels with subscribers", 0, withLargeReply(listChannels(pubsub.ShardChannels))),
			newCommand("pubsub|shardnumsub", "Numbers of subscribers to shard channels", 0, countSubscribers(pubsub.ShardChannels)),
			newCommand("pubsub|help", "Describe PUBSUB's subcommands", 0, help(
				"CHANNELS [<pattern>]", "    List the channels that have subscribers.",
				"NUMPAT", "    Count the patterns that have subscribers.",
				"NUMSUB [<channel> ...]", "    Count each channel's subscribers. Subscriptions to patterns do not count.",
				"SHARDCHANNELS [<pattern>]", "    Like CHANNELS, for SSUBSCRIBE.",
				"SHARDNUMSUB [<channel> ...]", "    Like NUMSUB, for SSUBSCRIBE.")),
		),
	}
}

// publish returns the handler of PUBLISH or SPUBLISH outside transactions.
func publish(space pubsub.Space) func(*job) {
	return func(j *job) {
		if j.failIfClosed() {
			return
		}
		m := outgoing{hub: j.c.server.pubsub, space: space, channel: j.arg(1), payload: j.arg(2), slot: j.slot, dst: j.dst}
		if j.exec != nil {
			m.uncountedBytes = argsBytes(j.args)
		}
		j.c.pipe.publish(m)
	}
}

// onlyPublishes reports whether a transaction consists only of PUBLISH and SPUBLISH and watches no keys, so that it
// needs no leader.
func onlyPublishes(queued []queued, watched []watchedKey) bool {
	for _, q := range queued {
		if q.cmd.Name != "publish" && q.cmd.Name != "spublish" {
			return false
		}
	}
	return len(watched) == 0
}

// inSubscribeMode reports whether the client is subscribed and uses RESP 2. It then cannot distinguish messages from
// replies, and may send only commands whose replies look like messages.
func (c *conn) inSubscribeMode() bool { return !c.session.resp3 && c.subscribed() }

// allowedInSubscribeMode reports whether a subscribed RESP 2 client may send the command.
func (c *command) allowedInSubscribeMode() bool {
	switch c.Name {
	case "ping", "quit", "reset", "subscribe", "psubscribe", "ssubscribe", "unsubscribe", "punsubscribe", "sunsubscribe":
		return true
	}
	return false
}

func runSubscribe(j *job, space pubsub.Space) {
	c := j.c
	if c.needsPublishers(space, j.args[1:]) && j.failIfClosed() {
		return
	}
	if c.subs == nil {
		c.mailbox.login.mu.Lock()
		c.subs = &subscriber{hub: c.server.pubsub, feed: c.server.feed, owner: c.owner, mailbox: c.mailbox}
		c.mailbox.login.mu.Unlock()
	}
	if fault := c.subs.reserve(j.args[1:]); fault != "" {
		j.fail(fault)
		return
	}
	c.pipe.makeBarrier(j.slot)
	awaitsFeed := false
	for _, name := range j.args[1:] {
		c.subs.subscribe(space, string(name))
		j.addConfirmation(name, c.subs.count(space))
		awaitsFeed = awaitsFeed || wantsNotifications(space, string(name))
	}
	c.subs.releaseUnused()
	c.reviewIfChanged()
	c.server.pubsub.Announce(c.gone)
	if awaitsFeed {
		c.server.feed.wait(c.gone)
	}
}

func runUnsubscribe(j *job, space pubsub.Space) {
	s := j.c.subs
	if s == nil {
		s = new(subscriber)
	}
	names := j.args[1:]
	if len(names) == 0 {
		names = s.namesIn(space)
	}
	for _, name := range names {
		s.unsubscribe(space, string(name))
		if space == pubsub.ShardChannels && j.c.isNchanFollowingSlot(name) {
			j.slot.silent = true // Confirmations of other names are still sent.
			continue
		}
		j.addConfirmation(name, s.count(space))
	}
	if len(names) == 0 {
		j.addConfirmation(nil, s.count(space))
	}
}

// addConfirmation adds a confirmation to the reply. Like a message, it is sent even after CLIENT REPLY OFF.
func (j *job) addConfirmation(name []byte, count int) {
	b := appendPush(j.slot.packed, j.c.session.resp3, 3)
	b = appendBulk(b, []byte(j.cmd.Name))
	if name != nil {
		b = appendBulk(b, name)
	} else {
		b = appendNull(b, j.c.session.resp3)
	}
	b = append(b, ':')
	b = append(b, itoa(int64(count))...)
	j.slot.packed = append(b, "\r\n"...)
}

func listChannels(space pubsub.Space) func(*job) {
	return func(j *job) {
		pattern := []byte("*")
		if !j.hasArgsMax(3) {
			return
		}
		if len(j.args) == 3 {
			pattern = j.arg(2)
		}
		j.reply(reply.Bulks(j.subscribedNames(space, pattern)))
	}
}

func countSubscribers(space pubsub.Space) func(*job) {
	return func(j *job) { j.reply(subscribersReply(j.args[2:], j.subscribers(space, j.args[2:]))) }
}

func subscribersReply(names [][]byte, counts []uint64) reply.Reply {
	var list reply.Builder
	for i, n := range counts {
		list.Add(reply.Bulk(names[i]))
		list.Add(reply.Int(int64(n)))
	}
	return list.Reply(reply.KindArray)
}

func runNumPat(j *job) {
	j.reply(reply.Int(int64(len(j.subscribedNames(pubsub.Patterns, []byte("*"))))))
}

// subscribedNames lists the channels or patterns of the cluster. At the finder port it lists only those of this node,
// because cluster clients add up the replies of all nodes.
func (j *job) subscribedNames(space pubsub.Space, pattern []byte) [][]byte {
	if j.c.finder != nil {
		return j.c.server.pubsub.ListHere(space, pattern)
	}
	return j.c.server.pubsub.List(space, pattern)
}

// subscribers counts the subscribers of each name. It covers the same nodes as subscribedNames.
func (j *job) subscribers(space pubsub.Space, names [][]byte) []uint64 {
	if j.c.finder != nil {
		return j.c.server.pubsub.CountHere(space, names)
	}
	return j.c.server.pubsub.Count(space, names)
}
