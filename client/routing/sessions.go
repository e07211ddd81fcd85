package routing

import (
	"cmp"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// WriteID identifies a numbered write. An Outcome request asks about one.
type WriteID struct {
	Client uint64
	// BirthMS is the session's creation time in Unix milliseconds. Together with Client, it identifies the session.
	BirthMS int64
	Shard   shardmap.ShardID
	Seq     uint64
}

// The writes in a frame share its number. To tell them apart, WriteID.Seq has the marker inFrame in its highest bits,
// which no real number reaches, followed by the index of the command. An application that stores the exported fields of a
// WriteID therefore loses nothing.
const (
	inFrame      = 0x1f << 59
	commandShift = 48
	// allCommands replaces the index if all commands have the same outcome; see belowlevel4.go.
	allCommands = 0x7ff
)

func (w WriteID) ofCommand(index int) WriteID {
	w.Seq |= inFrame | uint64(index)<<commandShift
	return w
}

// askAboutCommand rewrites an Outcome request for a write in a frame. It unpacks Seq into the frame's number and the
// command's index, which groups expect in separate fields.
func (c *Call) askAboutCommand() {
	if seq := c.Request.GetOutcome().GetSeq(); seq&inFrame == inFrame {
		c.Request = proto.CloneOf(c.Request)
		c.Request.Outcome.Seq = seq % (1 << commandShift)
		if index := uint32(seq &^ inFrame >> commandShift); index != allCommands {
			c.Request.Outcome.Command = index + 1
		}
	}
}

// session is an identity of the client, under which it numbers its writes. A shard forgets a session an hour after
// its birth (its creation time), so the router changes to a new one before that. Calls numbered in the old session
// stay there.
type session struct {
	id      uint64
	birthMS int64
	// accepted is true once a group has executed one of the session's writes.
	accepted bool
	shards   map[shardmap.ShardID]*numberWindow

	// last is the most recently issued number. All shards share one series of even numbers. Watermarks are odd.
	last uint64
	// recent lists issued numbers in ascending order. Those below their shard's lowest are removed lazily.
	recent []issuedNumber
}

type issuedNumber struct {
	seq    uint64
	window *numberWindow
}

// passed reports whether the lowest number that is still needed in the shard is above this number.
func (g issuedNumber) passed() bool { return g.seq < g.window.lowest() }

// watermark returns a bound below which no caller waits for a response in any shard. It never equals an issued number.
func (s *session) watermark() uint64 {
	for len(s.recent) > 1 && s.recent[0].passed() {
		s.recent = s.recent[1:]
	}
	return s.recent[0].seq - 1
}

func newSession(id uint64, birthMS int64) *session {
	return &session{id: id, birthMS: birthMS, shards: make(map[shardmap.ShardID]*numberWindow)}
}

// setBackMax is how far the clock may be set back before a session's birth. Beyond that
// the session is replaced, since shards refuse one born more than a minute ahead of them.
const setBackMax = 30 * time.Second

// needsRenewal reports whether the session should be replaced. It goes by the wall clock, as the
// shards do, so it notices if the machine slept or its clock was set back.
func (s *session) needsRenewal(nowMS int64, renewAfter time.Duration) bool {
	age := time.Duration(nowMS-s.birthMS) * time.Millisecond
	return age >= renewAfter || age < -setBackMax
}

// number is a write's number within a session and shard.
type number struct {
	session *session
	shard   shardmap.ShardID
	seq     uint64
	// borrowed is true if the number belongs to the call's frame, whose response other callers may still need.
	borrowed bool
}

func (n number) id() WriteID {
	return WriteID{Client: n.session.id, BirthMS: n.session.birthMS, Shard: n.shard, Seq: n.seq}
}

// fill writes the number into a message. It adds the two bounds below which no caller waits: the lowest number of the
// shard, and the watermark of all shards.
func (n number) fill(s *flotillav1.Session) {
	s.ClientId = n.session.id
	s.BirthMs = n.session.birthMS
	s.Seq = n.seq
	window := n.session.shards[n.shard]
	s.Lowest = window.lowest()
	s.Watermark = n.session.watermark()
	if len(window.held) == 1 {
		// Lowest acknowledges all earlier responses.
		window.unacked = 0
	}
}

func (n number) finish() {
	if !n.borrowed {
		n.session.shards[n.shard].setState(n.seq, numberFinished)
	}
}

func (n number) abandon() { n.session.shards[n.shard].setState(n.seq, numberAbandoned) }

// newNumber returns the next number for a shard. ok is false while the shard's window is full.
func (s *session) newNumber(shard shardmap.ShardID) (number, bool) {
	n := s.shards[shard]
	if n == nil {
		n = new(numberWindow)
		s.shards[shard] = n
	}
	if !n.open(s.last + 2) {
		return number{session: s, shard: shard}, false
	}
	s.last += 2
	if len(s.recent) == cap(s.recent) {
		unpassed := slices.DeleteFunc(s.recent, issuedNumber.passed)
		s.recent = slices.Grow(unpassed, len(unpassed)+recentSpare)
	}
	s.recent = append(s.recent, issuedNumber{s.last, n})
	return number{session: s, shard: shard, seq: s.last}, true
}

// These constants limit a session's numbers in one shard. The shard keeps the response for every number at or above
// numberWindow.lowest.
const (
	// windowMax limits how many numbers are held. At the limit, new writes wait until the oldest one ends.
	windowMax = 4096
	// abandonedMax is how many numbers may be held before lowest skips a write whose caller gave up. Until then, an
	// Outcome request can find that write's response.
	abandonedMax = 256
)

// recentSpare is the minimum spare capacity of session.recent after it grows, so that few writes allocate.
const recentSpare = 32

type numberState uint8

const (
	numberOpen      numberState = iota // the call is in progress
	numberAbandoned                    // the caller gave up and does not know the outcome
	numberFinished                     // the caller will not ask for the response again
)

// numberWindow holds a session's numbers in one shard. It is also called the shard's window.
type numberWindow struct {
	// held lists the numbers in ascending order, starting at the lowest one whose response is still needed.
	held []heldNumber
	// last is the most recently issued number.
	last uint64
	// unacked is the size of the responses that the shard keeps at least until the next write.
	unacked int
}

type heldNumber struct {
	seq   uint64
	state numberState
}

// lowest is the number below which no caller waits for an answer.
func (n *numberWindow) lowest() uint64 {
	if len(n.held) == 0 {
		return n.last + 1
	}
	return n.held[0].seq
}

// open adds a number that is higher than all others. It returns false if the window is full.
func (n *numberWindow) open(seq uint64) bool {
	if len(n.held) >= windowMax {
		return false
	}
	n.held = append(n.held, heldNumber{seq, numberOpen})
	n.last = seq
	n.advance()
	return true
}

// setState sets the state of a number, and advances lowest.
func (n *numberWindow) setState(seq uint64, s numberState) {
	i, found := slices.BinarySearchFunc(n.held, seq, func(h heldNumber, seq uint64) int { return cmp.Compare(h.seq, seq) })
	if found {
		n.held[i].state = s
		n.advance()
	}
}

// forget releases the responses to abandoned writes. It is called when the shard may have no room for more responses.
func (n *numberWindow) forget() {
	for i := range n.held {
		if n.held[i].state == numberAbandoned {
			n.held[i].state = numberFinished
		}
	}
	n.advance()
}

func (n *numberWindow) advance() {
	for len(n.held) > 0 {
		if s := n.held[0].state; s == numberOpen || s == numberAbandoned && len(n.held) <= abandonedMax {
			return
		}
		n.held = n.held[1:]
	}
	n.held = nil
}
