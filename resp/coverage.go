package resp

import (
	"bytes"

	"github.com/flotilla-kv/flotilla/internal/base/protocol"
	"github.com/flotilla-kv/flotilla/internal/redis/hashslot"
)

// coverage says which keys a command on all keys tells of. Clients of the finder port add up the replies of all nodes.
// So all nodes must divide the keys by the same rule, whatever their release is.
type coverage uint8

const (
	allKeys   coverage = iota
	ownShards          // those in this node's share of the shards; the only rule that 0.3.0 knows
	ownSlots           // those in this node's slots, as in Redis Cluster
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
	case hasLiteralTag(pattern) && j.c.mailbox.tellsOf(pattern):
		return allKeys // some clients ask only this node. Those that ask all nodes may get a key twice
	}
	return ownShards
}

// lists reports whether a key belongs into the reply, if it is in a shard that the command reads.
func (j *job) lists(c coverage, key []byte) bool { return c != ownSlots || j.c.mailbox.tellsOf(key) }

// widenIfSlotsMoved restarts a scan of this node's slots as a scan of all keys if slots have moved since it began. A
// slot may have moved to a node that the client has scanned already, or does not know. SCAN may repeat keys, but must
// not miss any. A scan restarts at most once.
func (j *job) widenIfSlotsMoved(s *keyScan) {
	began := s.at.roster
	if began == nil || began == j.c.roster() {
		return
	}
	now, from, to := j.c.roster(), 0, slots
	if hasLiteralTag(s.prefix) { // All keys of the scan are in one slot.
		from = hashslot.Of(s.prefix)
		to = from + 1
	}
	for slot := from; slot < to; slot++ {
		if began.all[began.owner(slot)].id != now.all[now.owner(slot)].id {
			s.at = position{order: s.at.order, coverage: allKeys}
			return
		}
	}
	s.at.roster = now
}

// hasLiteralTag reports whether a pattern has a {tag} without wildcards.
func hasLiteralTag(pattern []byte) bool {
	tag := hashslot.Tag(pattern)
	return len(tag) > 0 && !bytes.ContainsAny(tag, `*?[\`)
}
