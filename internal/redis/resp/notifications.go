package resp

import (
	"bytes"
	"strconv"
	"strings"
	"sync/atomic"

	"github.com/flotilla-kv/flotilla/internal/base/keyevents"
	"github.com/flotilla-kv/flotilla/internal/redis/pubsub"
)

// notificationPrefix begins the names of the channels for keyspace notifications. Some are enabled by default. To avoid
// surprising applications, they go only to channels and patterns that begin with this prefix, and not to the pattern "*".
const notificationPrefix = "__key"

// notifier tells the subscribers of this node which keys have changed.
//
// The events come from a watch, which resumes at the next leader. Events that a leader publishes would be lost in each
// election. They do not name the command, because recording it would enlarge every write.
type notifier struct {
	hub *pubsub.Hub
	// subscriptions counts the subscriptions that may receive notifications.
	subscriptions atomic.Int64
	classes       notificationClasses
}

func wantsNotifications(space pubsub.Space, name string) bool {
	return space != pubsub.ShardChannels && strings.HasPrefix(name, notificationPrefix)
}

// writeEvent returns the event for a write, and its class. The feed knows the type of the key but not the command, so the
// event is that of the command that usually writes the type. It returns false for types that Redis does not have.
func writeEvent(keyType string) (event string, class keyevents.Classes, ok bool) {
	switch keyType {
	case "string", "":
		return "set", keyevents.String, true
	case "hash":
		return "hset", keyevents.Hash, true
	case "list":
		return "rpush", keyevents.List, true
	case "set":
		return "sadd", keyevents.Set, true
	case "zset":
		return "zadd", keyevents.SortedSet, true
	case "stream":
		return "xadd", keyevents.Stream, true
	}
	return "", 0, false
}

func (n *notifier) publishChange(c *Change) {
	if n.subscriptions.Load() == 0 {
		return
	}
	enabled := n.classes.current()
	publish := func(event string, class keyevents.Classes) {
		if enabled.Has(class | keyevents.Keyspace) {
			n.publish(c, "__keyspace@", c.Key, event)
		}
		if enabled.Has(class | keyevents.Keyevent) {
			n.publish(c, "__keyevent@", event, c.Key)
		}
	}
	switch c.Kind {
	case KeyDeleted:
		publish("del", keyevents.Generic)
	case KeyExpired:
		publish("expired", keyevents.Expired)
	case KeyWritten:
		event, class, ok := writeEvent(c.Type)
		if !ok {
			return
		}
		publish(event, class)
		if c.Expires {
			// This needs the class of the write too, so that the default classes report no writes.
			publish("expire", class|keyevents.Generic)
		}
	}
}

// publish sends a message about a change on the channel that consists of a prefix, the database and a name.
func (n *notifier) publish(c *Change, prefix, name, payload string) {
	n.hub.PublishHere([]byte(prefix+strconv.Itoa(c.Database)+"__:"+name), []byte(payload), func(sub pubsub.Subscriber, name []byte) bool {
		return bytes.HasPrefix(name, []byte(notificationPrefix)) && isNotifiedOf(sub, c)
	})
}

// isNotifiedOf reports whether a subscriber gets the notifications of a key.
func isNotifiedOf(sub pubsub.Subscriber, c *Change) bool {
	switch s := sub.(type) {
	case *subscriber:
		return s.login.maySee(c.Database, []byte(c.Key)) && s.reportsKey([]byte(c.Key))
	case *pubsub.Listener:
		return s.Sees(c.Database, []byte(c.Key))
	}
	return false
}
