package resp

import (
	"bytes"
	"strconv"
	"strings"
	"sync/atomic"

	"github.com/flotilla-kv/flotilla/internal/redis/pubsub"
)

// notificationPrefix begins the names of the channels for keyspace notifications. Notifications are enabled by default,
// because a setting would be lost when its node restarts. To avoid surprising applications, they go only to channels
// and patterns that begin with this prefix, and not to the pattern "*".
const notificationPrefix = "__key"

// notificationClasses are the supported letters of notify-keyspace-events: del, expired, and both kinds of channels.
const notificationClasses = "gxKE"

// topicNotifications is the topic on which nodes broadcast a new value of notify-keyspace-events.
const topicNotifications = "notify-keyspace-events"

// notifier tells the subscribers of this node which keys were deleted or have expired.
type notifier struct {
	hub *pubsub.Hub
	// subscriptions counts the subscriptions that may receive notifications.
	subscriptions atomic.Int64
	// enabledClasses is the enabled subset of notificationClasses. If it is nil, all are enabled.
	enabledClasses atomic.Pointer[string]
}

func wantsNotifications(space pubsub.Space, name string) bool {
	return space != pubsub.ShardChannels && strings.HasPrefix(name, notificationPrefix)
}

func (n *notifier) classes() string {
	if enabled := n.enabledClasses.Load(); enabled != nil {
		return *enabled
	}
	return notificationClasses
}

// setClasses enables exactly the supported classes that appear in a value of notify-keyspace-events.
func (n *notifier) setClasses(value []byte) {
	enabled := strings.Map(func(class rune) rune {
		if bytes.ContainsRune(value, class) {
			return class
		}
		return -1
	}, notificationClasses)
	n.enabledClasses.Store(&enabled)
}

func (n *notifier) publishChange(c *Change) {
	if c.Kind == KeyWritten || n.subscriptions.Load() == 0 {
		return
	}
	event := "del"
	class := "g"
	classes := n.classes()
	if c.Kind == KeyExpired {
		event, class = "expired", "x"
	}
	publish := func(channelClass, channel, name, payload string) {
		if strings.Contains(classes, class) && strings.Contains(classes, channelClass) {
			n.hub.PublishHere([]byte(channel+strconv.Itoa(c.Database)+"__:"+name), []byte(payload), func(sub pubsub.Subscriber, name []byte) bool {
				return bytes.HasPrefix(name, []byte(notificationPrefix)) && isNotifiedOf(sub, c)
			})
		}
	}
	publish("K", "__keyspace@", c.Key, event)
	publish("E", "__keyevent@", event, c.Key)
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
