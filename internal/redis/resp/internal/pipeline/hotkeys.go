package pipeline

import (
	"slices"
	"time"

	"github.com/cespare/xxhash/v2"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// A read or a program across groups fails if other clients write its keys meanwhile. It could lock them, but then all their
// users would queue for several round trips each. A request for one shard needs no lock. So after a conflict, the commands on
// such keys travel alone. Plain writes need not, because their locks do not exclude each other.

const (
	// hotCutsMax limits the further requests that hot keys add. With more, the commands stay together and lock their keys.
	hotCutsMax = 16
	// A connection remembers up to hotKeysMax keys for hotTime.
	hotKeysMax = 256
	hotTime    = 10 * time.Second
)

// hotKeys has hashes of the keys that may have caused a connection's recent conflicts.
type hotKeys struct {
	hashes map[uint64]bool
	until  time.Time
	// recent has the keys of the connection's latest programs across groups. It is nil before the first.
	recent map[uint64]bool
}

// HasChangedKeys reports whether a read with Request.Divisible was given up.
func HasChangedKeys(r *flotillav1.Response) bool {
	return r.GetCode() == flotillav1.Code_BUSY && len(r.GetParts()) > 0
}

// record marks the commands that may have caused the conflict of a request. changes names the shards, or is empty for a
// program.
func (h *hotKeys) record(now time.Time, r *Request, changes []*flotillav1.TxnAnswer) {
	var changed shardSet
	for _, part := range changes {
		changed.set(shardmap.ShardID(part.Shard), true)
	}
	if h.hashes == nil || len(h.hashes) >= hotKeysMax {
		h.hashes = make(map[uint64]bool)
	}
	h.until = now.Add(hotTime)
	for _, c := range r.commands {
		c.isHot = (len(changes) == 0 && c.recurs) || changed.has(c.Shard) || slices.ContainsFunc(c.OtherShards, changed.has)
		if c.isHot && len(h.hashes) < hotKeysMax {
			h.hashes[hashOfKey(c)] = true
		}
	}
}

// has reports whether a new command uses one of the keys.
func (h *hotKeys) has(c *command) bool {
	if h.hashes != nil && c.arrival.ReceivedAt.After(h.until) {
		h.hashes = nil
	}
	return h.hashes != nil && c.kind != kindMessage && h.hashes[hashOfKey(c)]
}

// hashOfKey returns the hash of a command's first key.
func hashOfKey(c *command) uint64 {
	for part := range c.parts {
		if keys := Keys(part.Op); len(keys) > 0 {
			return xxhash.Sum64(keys[0])
		}
	}
	return 0
}

// beforeHotKey returns the commands up to the first change of shards that borders on a hot command, or else all.
func beforeHotKey(commands []*command) []*command {
	first, cuts, onlyPlainWrites := len(commands), 0, commands[0].kind == kindPlainWrite
	for i, c := range commands[1:] {
		onlyPlainWrites = onlyPlainWrites && c.kind == kindPlainWrite
		if previous := commands[i]; (c.isHot || previous.isHot) && (c.isCrossShard() || !isOnSameShard(previous, c)) {
			first, cuts = min(first, i+1), cuts+1
		}
	}
	if onlyPlainWrites || cuts > hotCutsMax {
		return commands
	}
	return commands[:first]
}

// isDivisible reports whether a request should be given up at a conflict.
func (h *hotKeys) isDivisible(p *plan) bool {
	if !p.isCrossShard || len(p.commands) == 1 || slices.ContainsFunc(p.commands, func(c *command) bool { return c.isHot }) {
		return false
	}
	return p.kinds == kindRead || (p.isRun && p.isWrite && h.findRecurring(p.commands))
}

// findRecurring marks the commands whose keys the connection keeps using, and reports whether there are any. The leader does not
// know which key has caused the conflict of a program. If none recurs, it was chance, and another attempt costs less.
func (h *hotKeys) findRecurring(commands []*command) (found bool) {
	isFirst := h.recent == nil
	if isFirst || len(h.recent) >= hotKeysMax {
		h.recent = make(map[uint64]bool)
	}
	for _, c := range commands {
		if hash := hashOfKey(c); !c.isInRecent {
			c.isInRecent, c.recurs = true, isFirst || h.recent[hash]
			if len(h.recent) < hotKeysMax {
				h.recent[hash] = true
			}
		}
		found = found || c.recurs
	}
	return found
}
