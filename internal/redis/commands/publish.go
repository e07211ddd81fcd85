package commands

import "github.com/flotilla-kv/flotilla/internal/keys/keyspace"

// publishFamily returns the pub/sub commands that scripts can call. Subscriptions are implemented in package resp.
func publishFamily() family {
	return family{
		"publish":  runPublish(false /* isShardChannel */),
		"spublish": runPublish(true /* isShardChannel */),
	}
}

func runPublish(isShardChannel bool) func(*Call) {
	return func(c *Call) {
		m := keyspace.Message{Channel: c.arg(1), Payload: c.arg(2), Shard: isShardChannel}
		c.Space.Publish(m)
		c.answerInt(0)
		if !c.ReplyUnused {
			c.answerInt(c.Space.Receivers(&m))
		}
	}
}
