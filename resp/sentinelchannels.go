package resp

import (
	"slices"
	"strings"

	"github.com/flotilla-kv/flotilla/internal/keys/access"
	"github.com/flotilla-kv/flotilla/internal/keys/catalog"
	"github.com/flotilla-kv/flotilla/internal/keys/glob"
	"github.com/flotilla-kv/flotilla/internal/redis/pubsub"
)

// A Sentinel client sends its password to any address that is announced on Sentinel's channels. So at the finder port
// only the node itself may publish on them. A user who may look up the master may subscribe to them without an ACL rule
// for channels. At the Redis port they are ordinary channels.

// sentinelChannels holds the Sentinel events on which clients may act, spelled with both "slave" and "replica".
// node-redis also subscribes to switch-master without a sign.
var sentinelChannels = func() map[string]bool {
	all := map[string]bool{"__sentinel__:hello": true, "switch-master": true}
	const events = `+switch-master +sdown -sdown +odown -odown +reboot +reset-master +monitor -monitor
		+sentinel -dup-sentinel +sentinel-address-switch +sentinel-address-update +new-epoch +config-update-from
		+role-change -role-change +redirect-to-master +try-failover +elected-leader +failover-detected +failover-end
		+failover-end-for-timeout failover-end failover-end-for-timeout +slave +selected-slave +promoted-slave
		+convert-to-slave +fix-slave-config fix-slave-config +slave-reconf-sent +slave-reconf-inprog +slave-reconf-done`
	for name := range strings.FieldsSeq(events) {
		all[name], all[strings.Replace(name, "slave", "replica", 1)] = true, true
	}
	return all
}()

// isForSentinel reports whether a subscription gets messages of one of Sentinel's channels.
func isForSentinel(space pubsub.Space, name []byte) bool {
	if space != pubsub.Patterns {
		return space == pubsub.Channels && sentinelChannels[string(name)]
	}
	for channel := range sentinelChannels {
		if glob.Match(name, []byte(channel)) {
			return true
		}
	}
	return false
}

// subscribeCommands has the command that subscribes in each space.
var subscribeCommands = [pubsub.Spaces]string{
	pubsub.Channels: "subscribe", pubsub.Patterns: "psubscribe", pubsub.ShardChannels: "ssubscribe",
}

// hasRuleFor reports whether the rules of a user allow a subscription.
func hasRuleFor(u *access.User, space pubsub.Space, name []byte) bool {
	_, r := u.PermitArgs(0, [][]byte{[]byte(subscribeCommands[space]), name})
	return r == nil
}

// seeksMaster reports whether the client is at the finder port and may look up the Sentinel master.
func (m *mailbox) seeksMaster(u *access.User) bool {
	return m.roster != nil && u.PermitCommand(catalog.Named("sentinel|get-master-addr-by-name")) == nil
}

// maySubscribe reports whether the client may have a subscription.
func (m *mailbox) maySubscribe(u *access.User, space pubsub.Space, name []byte) bool {
	return hasRuleFor(u, space, name) || m.seeksMaster(u) && isForSentinel(space, name)
}

// listensToSentinel reports whether a command that the ACL rules deny is allowed anyway, because the client needs it to
// follow Sentinel's channels.
func (m *mailbox) listensToSentinel(u *access.User, command string, args [][]byte) bool {
	if !m.seeksMaster(u) {
		return false
	}
	if space := slices.Index(subscribeCommands[:], command); space >= 0 {
		refused := func(name []byte) bool { return !m.maySubscribe(u, pubsub.Space(space), name) }
		return !slices.ContainsFunc(args[1:], refused)
	}
	return command == "unsubscribe" || command == "punsubscribe"
}

// hears reports whether a subscriber gets a message that matches its subscription.
func (m *mailbox) hears(message *pubsub.Message) bool {
	switch {
	case m.roster == nil || message.Own || message.Space == pubsub.ShardChannels:
		return true
	case sentinelChannels[string(message.Channel)]:
		return false
	}
	// Check the rules again, because the pattern may have been allowed only for Sentinel's channels.
	u := m.login.restricted()
	return u == nil || message.Space != pubsub.Patterns || hasRuleFor(u, pubsub.Patterns, message.Pattern)
}
