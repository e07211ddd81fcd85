package finder

import (
	"strings"

	"github.com/flotilla-kv/flotilla/internal/keys/glob"
	"github.com/flotilla-kv/flotilla/internal/redis/pubsub"
)

// sentinelChannels holds the Sentinel events on which clients may act, spelled with both "slave" and "replica".
// node-redis also subscribes to switch-master without a sign.
var sentinelChannels = func() map[string]bool {
	channels := map[string]bool{"__sentinel__:hello": true, "switch-master": true}
	const events = `+switch-master +sdown -sdown +odown -odown +reboot +reset-master +monitor -monitor
		+sentinel -dup-sentinel +sentinel-address-switch +sentinel-address-update +new-epoch +config-update-from
		+role-change -role-change +redirect-to-master +try-failover +elected-leader +failover-detected +failover-end
		+failover-end-for-timeout failover-end failover-end-for-timeout +slave +selected-slave +promoted-slave
		+convert-to-slave +fix-slave-config fix-slave-config +slave-reconf-sent +slave-reconf-inprog +slave-reconf-done`
	for name := range strings.FieldsSeq(events) {
		channels[name] = true
		channels[strings.Replace(name, "slave", "replica", 1)] = true
	}
	return channels
}()

// IsSentinelChannel reports whether clients may interpret a channel's messages as Sentinel's events.
func IsSentinelChannel(name []byte) bool { return sentinelChannels[string(name)] }

// MatchesSentinelChannel reports whether a subscription gets messages of one of Sentinel's channels.
func MatchesSentinelChannel(space pubsub.Space, name []byte) bool {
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
