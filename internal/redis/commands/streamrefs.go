package commands

import (
	"slices"

	"github.com/flotilla-kv/flotilla/internal/keys/keyspace"
	"github.com/flotilla-kv/flotilla/internal/keys/reply"
)

// references says what happens if groups still need an entry that is deleted or trimmed.
type references uint8

const (
	unsaid           references = iota // like keepReferences
	keepReferences                     // KEEPREF: it goes, and stays pending
	deleteReferences                   // DELREF: it goes, and is no longer pending
	onlyAcknowledged                   // ACKED: it stays
)

// references returns what argument i says, if it is one of these options.
func (c *Call) references(i int) references {
	switch {
	case c.is(i, "keepref"):
		return keepReferences
	case c.is(i, "delref"):
		return deleteReferences
	case c.is(i, "acked"):
		return onlyAcknowledged
	}
	return unsaid
}

// isNeeded reports whether a group has not got an entry yet, or has not acknowledged it.
func isNeeded(s *keyspace.Stream, id keyspace.EntryID) bool {
	return slices.ContainsFunc(s.Groups(), func(g *keyspace.Group) bool {
		_, pending := g.Find(id)
		return pending || id.Compare(g.LastID) > 0
	})
}

// deliveredToAll is the highest ID that all groups have got.
func deliveredToAll(s *keyspace.Stream) keyspace.EntryID {
	last := keyspace.MaxEntryID
	for _, g := range s.Groups() {
		if g.LastID.Compare(last) < 0 {
			last = g.LastID
		}
	}
	return last
}

// forget makes entries no longer pending in any group.
func forget(s *keyspace.Stream, ids []keyspace.EntryID) {
	for _, g := range s.Groups() {
		g.Remove(ids)
	}
}

// What XDELEX and XACKDEL reply for an ID.
const (
	entryUnknown = -1
	entryDeleted = 1
	entryNeeded  = 2
)

func runXDelEx(c *Call) {
	refs, args := c.deleteOptions(2)
	s := c.stream(1)
	c.answerDeleted(args, c.key(1).Exists(), func(id keyspace.EntryID) int64 { return refs.delete(s, id) })
}

func runXAckDel(c *Call) {
	refs, args := c.deleteOptions(3)
	s := c.stream(1)
	g := s.Group(c.arg(2))
	c.answerDeleted(args, g != nil, func(id keyspace.EntryID) int64 {
		switch {
		case g.Remove([]keyspace.EntryID{id}) == 0:
			return entryUnknown
		case refs.delete(s, id) == entryNeeded:
			return entryNeeded
		}
		return entryDeleted // also if it was gone before
	})
}

func (r references) delete(s *keyspace.Stream, id keyspace.EntryID) (outcome int64) {
	switch {
	case r == onlyAcknowledged && isNeeded(s, id):
		return entryNeeded
	case r == deleteReferences:
		forget(s, []keyspace.EntryID{id})
	}
	if s.Delete(id) {
		return entryDeleted
	}
	return entryUnknown
}

// answerDeleted replies what do returns for each ID. If the stream or group is not there, the IDs do not matter.
func (c *Call) answerDeleted(args [][]byte, there bool, do func(keyspace.EntryID) int64) {
	ids := make([]keyspace.EntryID, len(args))
	for i := 0; i < len(args) && there; i++ {
		ids[i] = c.toID(args[i], 0)
	}
	outcomes := c.replies()
	for i := 0; i < len(ids) && !c.failed(); i++ {
		outcome := int64(entryUnknown)
		if there {
			outcome = do(ids[i])
		}
		outcomes.add(reply.Int(outcome))
	}
	c.answer(outcomes.array())
}

// deleteOptions parses the arguments of XDELEX and XACKDEL from i on.
func (c *Call) deleteOptions(i int) (refs references, ids [][]byte) {
	const errNumber = "ERR Number of IDs must be a positive integer"
	for ; i < len(c.args) && !c.failed(); i++ {
		switch r := c.references(i); {
		case r != unsaid && refs == unsaid:
			refs = r
		case !c.is(i, "ids") || i+1 == len(c.args):
			c.fail(errSyntax)
		default:
			switch n := c.toInt(c.arg(i+1), errNumber); {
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
	return refs, ids
}
