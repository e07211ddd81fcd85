package resp

import (
	"bytes"
	"strconv"
	"strings"
	"sync/atomic"

	"github.com/flotilla-kv/flotilla/internal/redis/pubsub"
)

// Keyspace notifications are on from the start, because a setting would be lost when its node restarts. So that no program gets messages
// that it has not asked for, they go only to channels and patterns that begin with notificationPrefix, and not to PSUBSCRIBE *.
const notificationPrefix = "__key"

// notificationClasses are the letters of notify-keyspace-events that work: del, expired, and both kinds of channels.
const notificationClasses = "gxKE"

// topicNotifications is the topic of messages between nodes with a new value of notify-keyspace-events.
const topicNotifications = "notify-keyspace-events"

// notifier tells the subscribers of this node which keys were deleted or have expired.
type notifier struct {
	hub           *pubsub.Hub
	subscriptions atomic.Int64           // that may get notifications
	chosen        atomic.Pointer[string] // some of notificationClasses; nil: all
}

func wantsNotifications(space pubsub.Space, name string) bool {
	return space != pubsub.ShardChannels && strings.HasPrefix(name, notificationPrefix)
}

func (n *notifier) classes() string {
	if chosen := n.chosen.Load(); chosen != nil {
		return *chosen
	}
	return notificationClasses
}

// choose turns off the classes that a value of notify-keyspace-events does not have.
func (n *notifier) choose(value []byte) {
	chosen := strings.Map(func(class rune) rune {
		if bytes.ContainsRune(value, class) {
			return class
		}
		return -1
	}, notificationClasses)
	n.chosen.Store(&chosen)
}

func (n *notifier) changed(c *Change) {
	if c.Kind == KeyWritten || n.subscriptions.Load() == 0 {
		return
	}
	event, class, classes := "del", "g", n.classes()
	if c.Kind == KeyExpired {
		event, class = "expired", "x"
	}
	tell := func(kind, channel, name, payload string) {
		if strings.Contains(classes, class) && strings.Contains(classes, kind) {
			n.hub.PublishHere([]byte(channel+strconv.Itoa(c.Database)+"__:"+name), []byte(payload), func(who pubsub.Subscriber, name []byte) bool {
				return bytes.HasPrefix(name, []byte(notificationPrefix)) && isToldOf(who, c)
			})
		}
	}
	tell("K", "__keyspace@", c.Key, event)
	tell("E", "__keyevent@", event, c.Key)
}

// isToldOf reports whether a subscriber gets the notifications of a key.
func isToldOf(who pubsub.Subscriber, c *Change) bool {
	switch s := who.(type) {
	case *subscriber:
		return s.login.sees(c.Database, []byte(c.Key)) && s.tellsOf([]byte(c.Key))
	case *pubsub.Listener:
		return s.Sees(c.Database, []byte(c.Key))
	}
	return false
}
