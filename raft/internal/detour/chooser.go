package detour

import (
	"slices"

	"github.com/flotilla-kv/flotilla/raft"
)

const (
	// smallBytes is the size below which the entries of a message always take the main stream, and are not counted. Raft
	// limits the number of such messages in flight.
	smallBytes = 4 << 10
	// groupBytes is how much a group may have in flight before its entries take the detour. It delays others by 10 ms at
	// 50 Mbit/s.
	groupBytes = 64 << 10
	// A group may have more in flight if others have heavierFactor times as much on the detour. So a busy group with small
	// writes does not wait for them.
	heavierFactor = 8
	// mainBytesMax limits what all groups together have in flight on the main stream.
	mainBytesMax = 256 << 10
	// sendsMax limits the messages that are remembered for a group. That many of the smallest fill mainBytesMax. Beyond it,
	// the oldest count as acknowledged.
	sendsMax = mainBytesMax / smallBytes
)

// Route says how a message is sent.
type Route uint8

const (
	// Main is the main stream.
	Main Route = iota
	// Detour is the stream for large entries.
	Detour
	// None means that the message must be dropped. It follows a dropped one, so the follower would refuse it.
	None
)

// Chooser decides which Raft messages to one peer take the main stream, and which take a second one, the detour. The large
// entries of a busy group take the detour, so that they do not delay other groups. Its zero value is ready.
type Chooser struct {
	flights map[raft.GroupID]*flight
	// bytes is what all groups have in flight on each route.
	bytes [None]int
}

// flight describes the counted messages of a group that are not acknowledged.
type flight struct {
	// sends is in the order of the log.
	sends []send
	bytes [None]int
	// droppedThrough is the last index that was dropped since the leader last went back in its log, or 0.
	droppedThrough raft.Index
	// isRecent is true if the group has sent anything since ForgetIdle last ran.
	isRecent bool
}

type send struct {
	last  raft.Index
	bytes int
	route Route
}

// Choose returns the route of a message. It must see each message once, in order.
func (c *Chooser) Choose(m *raft.Message) Route {
	a, isAppend := m.Body.(*raft.AppendEntries)
	if !isAppend {
		return Main
	}
	bytes, f := dataBytes(a), c.flights[m.Group]
	if f != nil {
		c.settle(f, a)
	}
	if bytes < smallBytes {
		return Main
	}
	if f == nil {
		f = c.addFlight(m.Group)
	}
	s := send{last: a.Entries[len(a.Entries)-1].Index, bytes: bytes}
	allowance := max(groupBytes, (c.bytes[Detour]-f.bytes[Detour])/heavierFactor)
	switch {
	case f.droppedThrough != 0:
		f.droppedThrough = s.last
		return None
	case f.bytes[Main]+f.bytes[Detour]+bytes > allowance, c.bytes[Main]+bytes > mainBytesMax:
		s.route = Detour
	}
	if len(f.sends) == sendsMax {
		c.remove(f, 0)
	}
	f.sends = append(f.sends, s)
	f.bytes[s.route] += bytes
	c.bytes[s.route] += bytes
	return s.route
}

func (c *Chooser) addFlight(group raft.GroupID) *flight {
	if c.flights == nil {
		c.flights = make(map[raft.GroupID]*flight)
	}
	c.flights[group] = &flight{isRecent: true}
	return c.flights[group]
}

// settle removes the messages that are no longer in flight: those that are acknowledged, and those after PrevLogIndex. The
// leader has backed up in its log, so the latter were lost or replaced.
func (c *Chooser) settle(f *flight, a *raft.AppendEntries) {
	f.isRecent = true
	for len(f.sends) > 0 && f.sends[0].last <= a.Acknowledged {
		c.remove(f, 0)
	}
	for len(f.sends) > 0 && f.sends[len(f.sends)-1].last > a.PrevLogIndex {
		c.remove(f, len(f.sends)-1)
	}
	// The heartbeat after a dropped probe goes back too, but the leader then continues behind the probe.
	isSentAgain := len(a.Entries) > 0 && a.PrevLogIndex < f.droppedThrough
	if isSentAgain || a.Acknowledged >= f.droppedThrough {
		f.droppedThrough = 0
	}
}

func (c *Chooser) remove(f *flight, i int) {
	s := f.sends[i]
	f.bytes[s.route] -= s.bytes
	c.bytes[s.route] -= s.bytes
	f.sends = slices.Delete(f.sends, i, i+1)
}

// IsFirst reports whether a group has no other counted message in flight. Choose must just have returned Detour for it.
func (c *Chooser) IsFirst(group raft.GroupID) bool { return len(c.flights[group].sends) == 1 }

// Drop records that the detour had no room for a message of a group. Choose must just have returned Detour for it.
func (c *Chooser) Drop(group raft.GroupID) {
	f := c.flights[group]
	f.droppedThrough = f.sends[len(f.sends)-1].last
	c.remove(f, len(f.sends)-1)
}

// ForgetIdle forgets the groups that have sent nothing since the last call, for example because another node leads. Calls
// must be several heartbeats apart.
func (c *Chooser) ForgetIdle() {
	for group, f := range c.flights {
		if !f.isRecent {
			c.bytes[Main] -= f.bytes[Main]
			c.bytes[Detour] -= f.bytes[Detour]
			delete(c.flights, group)
		}
		f.isRecent = false
	}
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
