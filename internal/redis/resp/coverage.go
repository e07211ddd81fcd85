package resp

import (
	"bytes"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/hashslot"
	"github.com/flotilla-kv/flotilla/internal/redis/resp/internal/finder"
)

// coverage selects the keys that SCAN, KEYS, DBSIZE and RANDOMKEY report. At the Redis port they report all keys. At the
// finder port, where the node acts as a member of a Redis Cluster, clients combine the replies of all nodes. So each node
// reports only its share, and all nodes must partition the keys by the same rule.
type coverage uint8

const (
	allKeys coverage = iota
	// ownShards covers this node's share of the shards.
	ownShards
	// ownSlots covers this node's hash slots, as in Redis Cluster.
	ownSlots
)

// coverage returns the rule for the job's command.
func (j *job) coverage() coverage {
	switch {
	case j.c.finder == nil || !j.cmd.Reads():
		return allKeys
	case j.is("dbsize"):
		return ownShards
	}
	return ownSlots
}

// includesKey reports whether the reply should include a key that the scan has found.
func (j *job) includesKey(c coverage, key []byte) bool {
	if c != ownSlots || j.c.mailbox.reportsKey(key) {
		return true
	}
	// SCAN may repeat keys, but must not miss any.
	return j.is("scan") && j.c.topology().HasGivenAway(hashslot.Slot(key), time.Now())
}

// share is the part of the keyspace that this node reports for one such command.
type share struct {
	coverage coverage
	// The command reads the shards from first to end, exclusive.
	first, end int
	// topology is the slot assignment that a scan has used so far. It is nil unless the coverage is ownSlots.
	topology *finder.Topology
}

// shareOf returns the share for a rule. If it returns false, the reply is an error.
func (j *job) shareOf(c coverage) (_ share, ok bool) {
	s := share{coverage: c, end: j.shards()} // This call waits for the first shard map.
	switch {
	case s.end == 0 || j.c.server.backend.Map() == nil:
		return share{}, j.failed(errNoShards)
	case c == ownShards:
		s.first, s.end = j.c.topology().OwnRange(s.end)
	case c == ownSlots:
		s.topology = j.c.topology()
	}
	return s, true
}

// followSlots updates the topology of a scan of this node's slots. It returns false if slots with keys of the prefix have
// moved, possibly to a node that the client has scanned already, or does not know. SCAN may repeat keys, but must not miss
// any. So the scan must then start over and cover all keys, which happens at most once.
func (s *share) followSlots(j *job, prefix []byte) bool {
	if s.topology == nil || s.topology == j.c.topology() {
		return true
	}
	newTopology := j.c.topology()
	from := 0
	to := hashslot.Count
	if hasLiteralTag(prefix) { // All keys of the scan are in one slot.
		from = hashslot.Slot(prefix)
		to = from + 1
	}
	for slot := from; slot < to; slot++ {
		if !s.topology.HasSameOwner(newTopology, slot) {
			return false
		}
	}
	s.topology = newTopology
	return true
}

// hasLiteralTag reports whether a pattern has a {tag} without wildcards.
func hasLiteralTag(pattern []byte) bool {
	tag := hashslot.Tag(pattern)
	return len(tag) > 0 && !bytes.ContainsAny(tag, `*?[\`)
}
