package commands

import (
	"slices"

	"github.com/flotilla-kv/flotilla/internal/keys/keyspace"
	"github.com/flotilla-kv/flotilla/internal/keys/reply"
)

// referencePolicy says how deleting or trimming treats an entry that consumer groups still need.
type referencePolicy uint8

const (
	// noPolicy means that no option was given. It behaves like keepReferences.
	noPolicy referencePolicy = iota
	// keepReferences (KEEPREF) deletes the entry, but leaves it in the pending lists.
	keepReferences
	// deleteReferences (DELREF) deletes the entry, and removes it from the pending lists.
	deleteReferences
	// onlyAcknowledged (ACKED) keeps the entry, because only entries that all groups have acknowledged may be deleted.
	onlyAcknowledged
)

// referencePolicyArg parses argument i as KEEPREF, DELREF or ACKED. It returns noPolicy for any other argument.
func (c *Call) referencePolicyArg(i int) referencePolicy {
	switch {
	case c.argIs(i, "keepref"):
		return keepReferences
	case c.argIs(i, "delref"):
		return deleteReferences
	case c.argIs(i, "acked"):
		return onlyAcknowledged
	}
	return noPolicy
}

// isNeeded reports whether some group has not yet received the entry, or has not yet acknowledged it.
func isNeeded(s *keyspace.Stream, id keyspace.EntryID) bool {
	return slices.ContainsFunc(s.Groups(), func(g *keyspace.Group) bool {
		_, isPending := g.Find(id)
		return isPending || id.Compare(g.LastID) > 0
	})
}

// deliveredToAll returns the highest ID that has been delivered to all groups.
func deliveredToAll(s *keyspace.Stream) keyspace.EntryID {
	last := keyspace.MaxEntryID
	for _, g := range s.Groups() {
		if g.LastID.Compare(last) < 0 {
			last = g.LastID
		}
	}
	return last
}

// removePending removes entries from the pending lists of all groups.
func removePending(s *keyspace.Stream, ids []keyspace.EntryID) {
	for _, g := range s.Groups() {
		g.Remove(ids)
	}
}

// The result codes of XDELEX and XACKDEL for each ID.
const (
	entryUnknown = -1
	entryDeleted = 1
	entryNeeded  = 2
)

func runXDelEx(c *Call) {
	policy, args := c.deleteOptions(2)
	s := c.stream(1)
	c.answerDeleted(args, c.key(1).Exists(), func(id keyspace.EntryID) int64 { return policy.delete(s, id) })
}

func runXAckDel(c *Call) {
	policy, args := c.deleteOptions(3)
	s := c.stream(1)
	g := s.Group(c.arg(2))
	c.answerDeleted(args, g != nil, func(id keyspace.EntryID) int64 {
		switch {
		case g.Remove([]keyspace.EntryID{id}) == 0:
			return entryUnknown
		case policy.delete(s, id) == entryNeeded:
			return entryNeeded
		}
		// An entry that was pending counts as deleted, even if it had been deleted before.
		return entryDeleted
	})
}

func (r referencePolicy) delete(s *keyspace.Stream, id keyspace.EntryID) (outcome int64) {
	switch {
	case r == onlyAcknowledged && isNeeded(s, id):
		return entryNeeded
	case r == deleteReferences:
		removePending(s, []keyspace.EntryID{id})
	}
	if s.Delete(id) {
		return entryDeleted
	}
	return entryUnknown
}

// answerDeleted replies with the result of deleteEntry for each ID in args. exists says whether the stream or group
// exists. If it does not, every ID is reported as unknown without being parsed.
func (c *Call) answerDeleted(args [][]byte, exists bool, deleteEntry func(keyspace.EntryID) int64) {
	ids := make([]keyspace.EntryID, len(args))
	for i := 0; i < len(args) && exists; i++ {
		ids[i] = c.toID(args[i], 0 /* defaultSeq */)
	}
	outcomes := c.newReplyList()
	for i := 0; i < len(ids) && !c.failed(); i++ {
		outcome := int64(entryUnknown)
		if exists {
			outcome = deleteEntry(ids[i])
		}
		outcomes.add(reply.Int(outcome))
	}
	c.answer(outcomes.array())
}

// deleteOptions parses the arguments of XDELEX and XACKDEL, starting at argument i.
func (c *Call) deleteOptions(i int) (policy referencePolicy, ids [][]byte) {
	const errNumber = "ERR Number of IDs must be a positive integer"
	for ; i < len(c.args) && !c.failed(); i++ {
		switch r := c.referencePolicyArg(i); {
		case r != noPolicy && policy == noPolicy:
			policy = r
		case !c.argIs(i, "ids") || i+1 == len(c.args):
			c.fail(errSyntax)
		default:
			switch n := c.parseInt(c.arg(i+1), errNumber); {
			case n < 1:
				c.fail(errNumber)
			case n > int64(len(c.args)-i-2):
				c.fail("ERR The `numids` parameter must match the number of arguments")
			default:
				ids = c.args[i+2:][:n]
				i += 1 + int(n)
			}
		}
	}
	return policy, ids
}
