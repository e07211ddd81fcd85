package routing

import (
	"cmp"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// WriteID identifies a write by its session and sequence number. Every retry carries the same number, so a shard can answer
// it with the stored response instead of applying it twice. This file issues the numbers, and tracks which responses the
// shards must still keep. An Outcome request asks what has become of a WriteID.
type WriteID struct {
	Client uint64
	// BirthMS is the session's creation time in Unix milliseconds. Together with Client, it identifies the session.
	BirthMS int64
	Shard   shardmap.ShardID
	Seq     uint64
}

// A frame is one request with many small writes, which share its number. To tell them apart, WriteID.Seq packs three
// things, from the highest bits down: inFrameMarker (no real number is that large), the index of the command, and the
// frame's number. The index has no field of its own, so an application that stores a WriteID's fields loses nothing.
const (
	inFrameMarker = 0x1f << 59
	commandShift  = 48
	// allCommands replaces the index if all commands have the same outcome; see bundles.go.
	allCommands = 0x7ff
)

func (w WriteID) withCommandIndex(index int) WriteID {
	w.Seq |= inFrameMarker | uint64(index)<<commandShift
	return w
}

// unpackOutcomeSeq rewrites an Outcome request for a write in a frame. It unpacks Seq into the frame's number and the
// command's index, which groups expect in separate fields.
func (c *Call) unpackOutcomeSeq() {
	if seq := c.Request.GetOutcome().GetSeq(); seq&inFrameMarker == inFrameMarker {
		c.Request = proto.CloneOf(c.Request)
		c.Request.Outcome.Seq = seq % (1 << commandShift)
		if index := uint32(seq &^ inFrameMarker >> commandShift); index != allCommands {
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

	// lastSeq is the most recently issued number. All shards share one series of even numbers. Watermarks are odd.
	lastSeq uint64
	// recent lists issued numbers in ascending order. Those below their shard's lowest are removed lazily.
	recent []issuedNumber
}

type issuedNumber struct {
	seq    uint64
	window *numberWindow
}

// isPassed reports whether the number is no longer needed, because it is below its shard's lowest needed number.
func (n issuedNumber) isPassed() bool { return n.seq < n.window.lowest() }

// watermark returns a bound below which no caller waits for a response in any shard. It never equals an issued number.
func (s *session) watermark() uint64 {
	for len(s.recent) > 1 && s.recent[0].isPassed() {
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
	// borrowed is true if the number is that of a frame or bundle, whose response other callers may still need.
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
		window.unackedBytes = 0
	}
}

// finish records that the caller will not ask for the response again, so that the shard may discard it.
func (n number) finish() {
	if !n.borrowed {
		n.session.shards[n.shard].setState(n.seq, numberFinished)
	}
}

// abandon records that the caller has given up without knowing the outcome. The shard keeps the response for a while.
func (n number) abandon() { n.session.shards[n.shard].setState(n.seq, numberAbandoned) }

// newNumber returns the next number for a shard. ok is false while the shard's window is full.
func (s *session) newNumber(shard shardmap.ShardID) (number, bool) {
	window := s.shards[shard]
	if window == nil {
		window = new(numberWindow)
		s.shards[shard] = window
	}
	if !window.open(s.lastSeq + 2) {
		return number{session: s, shard: shard}, false
	}
	s.lastSeq += 2
	if len(s.recent) == cap(s.recent) {
		unpassed := slices.DeleteFunc(s.recent, issuedNumber.isPassed)
		s.recent = slices.Grow(unpassed, len(unpassed)+recentSpare)
	}
	s.recent = append(s.recent, issuedNumber{s.lastSeq, window})
	return number{session: s, shard: shard, seq: s.lastSeq}, true
}

// These constants limit a session's numbers in one shard. The shard keeps the response for every number at or above
// numberWindow.lowest.
const (
	// windowMax limits how many numbers are held. At the limit, new writes wait until the oldest one ends.
	windowMax = 4096
	// abandonedMax limits how long the number of a write is held after its caller gave up. If more numbers than this
	// are held, lowest skips that write. Until then, an Outcome request can find its response.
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
	// lastSeq is the most recently issued number.
	lastSeq uint64
	// unackedBytes is the size of the responses that the shard keeps at least until the next write.
	unackedBytes int
}

type heldNumber struct {
	seq   uint64
	state numberState
}

// lowest is the number below which no caller waits for an answer.
func (w *numberWindow) lowest() uint64 {
	if len(w.held) == 0 {
		return w.lastSeq + 1
	}
	return w.held[0].seq
}

// open adds a number that is higher than all others. It returns false if the window is full.
func (w *numberWindow) open(seq uint64) bool {
	if len(w.held) >= windowMax {
		return false
	}
	w.held = append(w.held, heldNumber{seq, numberOpen})
	w.lastSeq = seq
	w.advance()
	return true
}

// setState sets the state of a number, and advances lowest.
func (w *numberWindow) setState(seq uint64, s numberState) {
	i, found := slices.BinarySearchFunc(w.held, seq, func(h heldNumber, seq uint64) int { return cmp.Compare(h.seq, seq) })
	if found {
		w.held[i].state = s
		w.advance()
	}
}

// forgetAbandoned releases the responses to abandoned writes. It is called when the shard may have no room for more
// responses.
func (w *numberWindow) forgetAbandoned() {
	for i := range w.held {
		if w.held[i].state == numberAbandoned {
			w.held[i].state = numberFinished
		}
	}
	w.advance()
}

func (w *numberWindow) advance() {
	for len(w.held) > 0 {
		s := w.held[0].state
		if s == numberOpen {
			return
		}
		if s == numberAbandoned && len(w.held) <= abandonedMax {
			return
		}
		w.held = w.held[1:]
	}
	w.held = nil
}
