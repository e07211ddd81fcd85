package detour

import (
	"slices"

	"github.com/flotilla-kv/flotilla/raft"
)

const (
	// smallBytes is the size below which the entries of a message never take the detour, and are not counted. Raft limits
	// the number of such messages in flight.
	smallBytes = 4 << 10
	// flightBytesMax is how much a group may have in flight before its entries take the detour. It delays others by 10 ms
	// at 50 Mbit/s.
	flightBytesMax = 64 << 10
	// sendsMax is the number of counted messages that fill flightBytesMax. Older ones cannot change the choice.
	sendsMax = flightBytesMax / smallBytes
	// groupsMax limits the groups that a Chooser remembers. At the limit it forgets all.
	groupsMax = 4096
)

// Chooser picks the messages to one peer that take the detour. Its zero value is ready.
type Chooser struct {
	// unacknowledged has the latest counted messages of each group, oldest first.
	unacknowledged map[raft.GroupID][]send
}

type send struct {
	last  raft.Index
	bytes int
}

// Choose reports whether a message takes the detour. It must see each message once, in order.
func (c *Chooser) Choose(m *raft.Message) bool {
	a, isAppend := m.Body.(*raft.AppendEntries)
	if !isAppend {
		return false
	}
	bytes := dataBytes(a)
	if bytes < smallBytes {
		return false
	}
	if c.unacknowledged == nil || len(c.unacknowledged) == groupsMax {
		c.unacknowledged = make(map[raft.GroupID][]send)
	}
	// Entries after PrevLogIndex were lost or replaced, because the leader has gone back.
	sends := slices.DeleteFunc(c.unacknowledged[m.Group], func(s send) bool { return s.last <= a.Acknowledged || s.last > a.PrevLogIndex })
	flightBytes := bytes
	for _, s := range sends {
		flightBytes += s.bytes
	}
	if len(sends) == sendsMax {
		sends = slices.Delete(sends, 0, 1)
	}
	c.unacknowledged[m.Group] = append(sends, send{last: a.Entries[len(a.Entries)-1].Index, bytes: bytes})
	return flightBytes > flightBytesMax
}

func dataBytes(a *raft.AppendEntries) (bytes int) {
	for i := range a.Entries {
		bytes += len(a.Entries[i].Data)
	}
	return bytes
}

// Stub returns a message without its entries. The message must be an AppendEntries.
func Stub(m raft.Message) raft.Message {
	a := *m.Body.(*raft.AppendEntries)
	a.Entries = nil
	m.Body = &a
	return m
}
