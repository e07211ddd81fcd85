package routing

import (
	"slices"

	"github.com/cespare/xxhash/v2"

	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// Rivals are calls in flight whose Redis commands write across groups, and have a key in common. With the same home they
// share a batch and a commit. With different homes they abort each other, and a backlog only makes that worse. So a call
// goes to the home of its rivals if that is higher than its own. Calls that do not overlap keep their homes, which spreads
// them over the groups.

// rivalKeysMax is how many keys of a call are compared with those of others.
const rivalKeysMax = 16

// homeHints leads Redis commands on the same keys to the same home.
type homeHints struct {
	// redirects remembers the shards to which commands were redirected, by their first key.
	redirects shardmap.Homes
	// rivals is keyed by the hash of a key.
	rivals map[uint64]rivalHome
}

// rivalHome is the highest home of the calls that have used a key since it was last unused.
type rivalHome struct {
	shard shardmap.ShardID
	calls int
	// hasRefused is true if that shard has refused one of the calls. It may be moving, or its disks may be full.
	hasRefused bool
}

// joinRivals returns the home for a call whose own is the given one. The call counts as a rival until leaveRivals.
func (r *Router) joinRivals(c *Call, home shardmap.ShardID) shardmap.ShardID {
	r.leaveRivals(c)
	for _, op := range c.Request.GetOps() {
		for key := range keyname.CommandKeys(op.GetRun()) {
			if hash := xxhash.Sum64(key); len(c.rivalKeys) < rivalKeysMax && !slices.Contains(c.rivalKeys, hash) {
				c.rivalKeys = append(c.rivalKeys, hash)
			}
		}
	}
	for _, hash := range c.rivalKeys {
		if h, ok := r.homes.rivals[hash]; ok && r.routes.owner(h.shard) > r.routes.owner(home) && r.routes.seemsToServe(h) {
			home = h.shard
		}
	}
	for _, hash := range c.rivalKeys {
		h := r.homes.rivals[hash]
		if h.calls++; h.calls == 1 || r.routes.owner(home) > r.routes.owner(h.shard) || !r.routes.seemsToServe(h) {
			h.shard, h.hasRefused = home, false
		}
		r.homes.rivals[hash] = h
	}
	return home
}

// leaveRivals does nothing for a call that has not joined any.
func (r *Router) leaveRivals(c *Call) {
	for _, hash := range c.rivalKeys {
		h := r.homes.rivals[hash]
		h.calls--
		if r.homes.rivals[hash] = h; h.calls == 0 {
			delete(r.homes.rivals, hash)
		}
	}
	c.rivalKeys = nil
}

// warnRivals records that the home of a call has refused it.
func (r *Router) warnRivals(c *Call) {
	for _, hash := range c.rivalKeys {
		if h := r.homes.rivals[hash]; h.shard == c.shard {
			h.hasRefused = true
			r.homes.rivals[hash] = h
		}
	}
}

// seemsToServe reports whether a home may get calls that do not need it, and so must not share its outage.
func (r *routes) seemsToServe(h rivalHome) bool {
	g := r.group(r.owner(h.shard))
	return g != nil && g.isConfirmed && !h.hasRefused
}
