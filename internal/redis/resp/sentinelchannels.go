package resp

import (
	"slices"

	"github.com/flotilla-kv/flotilla/internal/keys/access"
	"github.com/flotilla-kv/flotilla/internal/keys/catalog"
	"github.com/flotilla-kv/flotilla/internal/redis/pubsub"
	"github.com/flotilla-kv/flotilla/internal/redis/resp/internal/finder"
)

// A Sentinel client sends its password to any address that is published on Sentinel's channels. So at the finder port
// only the node itself may publish on them. A user who may look up the master may subscribe to them without an ACL rule
// for channels. At the Redis port they are ordinary channels.

// subscribeCommands names the command that subscribes to each kind of name: channels, patterns and shard channels.
var subscribeCommands = [pubsub.Spaces]string{
	pubsub.Channels: "subscribe", pubsub.Patterns: "psubscribe", pubsub.ShardChannels: "ssubscribe",
}

// hasRuleFor reports whether the rules of a user allow a subscription.
func hasRuleFor(u *access.User, space pubsub.Space, name []byte) bool {
	_, r := u.PermitArgs(0, [][]byte{[]byte(subscribeCommands[space]), name})
	return r == nil
}

// mayLookUpMaster reports whether the client is at the finder port and may look up the Sentinel master.
func (m *mailbox) mayLookUpMaster(u *access.User) bool {
	return m.finder != nil && u.PermitCommand(catalog.ByName("sentinel|get-master-addr-by-name")) == nil
}

// maySubscribe reports whether the client may have a subscription.
func (m *mailbox) maySubscribe(u *access.User, space pubsub.Space, name []byte) bool {
	if hasRuleFor(u, space, name) {
		return true
	}
	return m.mayLookUpMaster(u) && finder.MatchesSentinelChannel(space, name)
}

// isAllowedForSentinel reports whether a command that the ACL rules deny is allowed anyway, because the client needs it
// to follow Sentinel's channels.
func (m *mailbox) isAllowedForSentinel(u *access.User, command string, args [][]byte) bool {
	if !m.mayLookUpMaster(u) {
		return false
	}
	if space := slices.Index(subscribeCommands[:], command); space >= 0 {
		isRefused := func(name []byte) bool { return !m.maySubscribe(u, pubsub.Space(space), name) }
		return !slices.ContainsFunc(args[1:], isRefused)
	}
	return command == "unsubscribe" || command == "punsubscribe"
}

// receives reports whether a subscriber gets a message that matches its subscription. At the finder port, a message on
// one of Sentinel's channels is delivered only if it comes from the node itself (message.Own).
func (m *mailbox) receives(message *pubsub.Message) bool {
	switch {
	case m.finder == nil || message.Own || message.Space == pubsub.ShardChannels:
		return true
	case finder.IsSentinelChannel(message.Channel):
		return false
	}
	// Check the rules again, because the pattern may have been allowed only for Sentinel's channels.
	u := m.login.restrictedUser()
	return u == nil || message.Space != pubsub.Patterns || hasRuleFor(u, pubsub.Patterns, message.Pattern)
}
