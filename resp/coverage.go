package resp

import (
	"bytes"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/hashslot"
	"github.com/flotilla-kv/flotilla/internal/base/protocol"
)

// coverage selects the keys that a keyspace command such as SCAN reports. Clients of the finder port combine the
// replies of all nodes, so all nodes must partition the keys by the same rule, even if they run different releases.
type coverage uint8

const (
	allKeys coverage = iota
	// ownShards covers this node's share of the shards. It is the only rule that release 0.3.0 supports.
	ownShards
	// ownSlots covers this node's hash slots, as in Redis Cluster.
	ownSlots
)

// coverage returns the rule for the job's command. pattern may be nil.
func (j *job) coverage(pattern []byte) coverage {
	switch {
	case j.c.finder == nil || !j.cmd.Reads():
		return allKeys
	case j.is("dbsize"):
		return ownShards
	case j.c.server.level() >= protocol.Level4:
		return ownSlots
	case hasLiteralTag(pattern) && j.c.mailbox.reportsKey(pattern):
		// Some clients ask only the node that owns the tag's hash slot, so that node must report all matching keys.
		// Clients that ask all nodes may then get a key twice.
		return allKeys
	}
	return ownShards
}

// includesKey reports whether the reply should include a key that the scan has found.
func (j *job) includesKey(c coverage, key []byte) bool {
	if c != ownSlots || j.c.mailbox.reportsKey(key) {
		return true
	}
	// SCAN may repeat keys, but must not miss any.
	return j.is("scan") && j.c.roster().HasGivenAway(hashslot.Slot(key), time.Now())
}

// widenIfSlotsMoved restarts a scan of this node's slots as a scan of all keys if slots have moved since it began. A
// slot may have moved to a node that the client has scanned already, or does not know. SCAN may repeat keys, but must
// not miss any. A scan restarts at most once.
func (j *job) widenIfSlotsMoved(s *keyScan) {
	oldRoster := s.pos.roster
	if oldRoster == nil || oldRoster == j.c.roster() {
		return
	}
	newRoster := j.c.roster()
	from := 0
	to := hashslot.Count
	if hasLiteralTag(s.prefix) { // All keys of the scan are in one slot.
		from = hashslot.Slot(s.prefix)
		to = from + 1
	}
	for slot := from; slot < to; slot++ {
		if !oldRoster.HasSameOwner(newRoster, slot) {
			s.pos = position{order: s.pos.order, coverage: allKeys}
			return
		}
	}
	s.pos.roster = newRoster
}

// hasLiteralTag reports whether a pattern has a {tag} without wildcards.
func hasLiteralTag(pattern []byte) bool {
	tag := hashslot.Tag(pattern)
	return len(tag) > 0 && !bytes.ContainsAny(tag, `*?[\`)
}
