package commands

import "github.com/flotilla-kv/flotilla/internal/keys/keyspace"

// publishRows are the commands on channels that scripts can call. Clients can also subscribe; see package
// resp.
func publishRows() []*Command {
	row := func(name string, keys [3]int, since, summary string, shard bool) *Command {
		run := func(c *Call) {
			m := keyspace.Message{Channel: c.arg(1), Payload: c.arg(2), Shard: shard}
			c.Space.Publish(m)
			c.answerInt(0)
			if !c.ReplyUnused {
				c.answerInt(c.Space.Receivers(&m))
			}
		}
		return &Command{Name: name, Arity: 3, Flags: "pubsub loading stale fast", Keys: keys, Categories: "@pubsub @fast",
			Group: "pubsub", Since: since, Summary: summary, Run: run}
	}
	return []*Command{
		row("publish", noKeys, "2.0.0", "Send a message to a channel", false),
		row("spublish", noKeys, "7.0.0", "Send a message to a shard channel", true),
	}
}
