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
	Client  uint64
	BirthMS int64 // unix milliseconds; part of the client's ID
	Shard   shardmap.ShardID
	Seq     uint64
}

// The writes in a frame share its number. Their IDs have inFrame in the highest bits of Seq, which no session reaches,
// and below that the index of their command. So a program that stores the fields of an ID has all of it.
const (
	inFrame      = 0x1f << 59
	commandShift = 48
	allCommands  = 0x7ff // instead of an index, if the frame has travelled as operations: they have one outcome
)

func (w WriteID) ofCommand(index int) WriteID {
	w.Seq |= inFrame | uint64(index)<<commandShift
	return w
}

// askAboutCommand turns a question about a write in a frame into the form that groups know.
func (c *Call) askAboutCommand() {
	if seq := c.Request.GetOutcome().GetSeq(); seq&inFrame == inFrame {
		c.Request = proto.CloneOf(c.Request)
		c.Request.Outcome.Seq = seq % (1 << commandShift)
		if index := uint32(seq &^ inFrame >> commandShift); index != allCommands {
			c.Request.Outcome.Command = index + 1
		}
	}
}

// session is an identity of the client, under which it numbers its writes. A shard
// forgets a session an hour after its birth, so the router changes to a new one before
// that. Calls numbered in the old session stay there.
type session struct {
	id       uint64
	birthMS  int64
	accepted bool // a group has carried out one of its writes
	shards   map[shardmap.ShardID]*numbers

	last   uint64        // number that was given. All shards share one series of even numbers; watermarks are odd
	recent []givenNumber // ascending: all that their shard's lowest has not passed, and some others
}

type givenNumber struct {
	seq uint64
	of  *numbers
}

func (g givenNumber) passed() bool { return g.seq < g.of.lowest() }

// watermark returns a number that the session never gives, and below which no caller waits for an answer in any shard.
func (s *session) watermark() uint64 {
	for len(s.recent) > 1 && s.recent[0].passed() {
		s.recent = s.recent[1:]
	}
	return s.recent[0].seq - 1
}

func newSession(id uint64, birthMS int64) *session {
	return &session{id: id, birthMS: birthMS, shards: make(map[shardmap.ShardID]*numbers)}
}

// setBackMax is how far the clock may be set back before a session's birth. Beyond that
// the session is replaced, since shards refuse one born more than a minute ahead of them.
const setBackMax = 30 * time.Second

// old reports whether the session should be replaced. It goes by the wall clock, as the
// shards do, so it notices if the machine slept or its clock was set back.
func (s *session) old(nowMS int64, renewAfter time.Duration) bool {
	age := time.Duration(nowMS-s.birthMS) * time.Millisecond
	return age >= renewAfter || age < -setBackMax
}

// number is a write's number within a session and shard.
type number struct {
	session *session
	shard   shardmap.ShardID
	seq     uint64
	// borrowed says that it is the number of a frame. Other callers may still need its answer.
	borrowed bool
}

func (n number) id() WriteID {
	return WriteID{Client: n.session.id, BirthMS: n.session.birthMS, Shard: n.shard, Seq: n.seq}
}

// fill writes the number into a message, with the current lowest and watermark.
func (n number) fill(s *flotillav1.Session) {
	s.ClientId, s.BirthMs, s.Seq = n.session.id, n.session.birthMS, n.seq
	of := n.session.shards[n.shard]
	s.Lowest, s.Watermark = of.lowest(), n.session.watermark()
	if len(of.held) == 1 { // lowest acknowledges all earlier answers
		of.unacked = 0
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
		n = new(numbers)
		s.shards[shard] = n
	}
	if !n.open(s.last + 2) {
		return number{session: s, shard: shard}, false
	}
	s.last += 2
	if len(s.recent) == cap(s.recent) {
		waited := slices.DeleteFunc(s.recent, givenNumber.passed)
		s.recent = slices.Grow(waited, len(waited)+recentSpare)
	}
	s.recent = append(s.recent, givenNumber{s.last, n})
	return number{session: s, shard: shard, seq: s.last}, true
}

// Limits of a session's numbers in one shard. The shard keeps every answer from lowest
// on.
const (
	// windowMax bounds the numbers from lowest on. When it is reached, new writes wait
	// for an answer to an old one.
	windowMax = 4096
	// abandonedMax bounds how long lowest waits for a write whose caller gave up. Until
	// lowest passes that write, Outcome can find its answer.
	abandonedMax = 256
)

// recentSpare is for how many numbers session.recent gets room at least, so that few writes allocate.
const recentSpare = 32

type numberState uint8

const (
	numberOpen      numberState = iota // the call goes on
	numberAbandoned                    // the caller gave up and does not know the outcome
	numberFinished                     // the caller will not ask for the answer again
)

// numbers are a session's numbers in one shard.
type numbers struct {
	held    []heldNumber // ascending, from the lowest that is waited for
	last    uint64       // that was given
	unacked int          // bytes of answers that the shard keeps at least until the next write
}

type heldNumber struct {
	seq   uint64
	state numberState
}

// lowest is the number below which no caller waits for an answer.
func (n *numbers) lowest() uint64 {
	if len(n.held) == 0 {
		return n.last + 1
	}
	return n.held[0].seq
}

// open adds a number that is higher than all others. It returns false if the window is full.
func (n *numbers) open(seq uint64) bool {
	if len(n.held) >= windowMax {
		return false
	}
	n.held, n.last = append(n.held, heldNumber{seq, numberOpen}), seq
	n.advance()
	return true
}

// setState sets the state of a number, and advances lowest.
func (n *numbers) setState(seq uint64, s numberState) {
	i, found := slices.BinarySearchFunc(n.held, seq, func(h heldNumber, seq uint64) int { return cmp.Compare(h.seq, seq) })
	if found {
		n.held[i].state = s
		n.advance()
	}
}

// forget gives up the answers to abandoned writes, because the shard has no room for more
// answers.
func (n *numbers) forget() {
	for i := range n.held {
		if n.held[i].state == numberAbandoned {
			n.held[i].state = numberFinished
		}
	}
	n.advance()
}

func (n *numbers) advance() {
	for len(n.held) > 0 {
		if s := n.held[0].state; s == numberOpen || s == numberAbandoned && len(n.held) <= abandonedMax {
			return
		}
		n.held = n.held[1:]
	}
	n.held = nil
}
