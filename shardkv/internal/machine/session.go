package machine

import (
	"cmp"
	"container/heap"
	"encoding/binary"
	"fmt"
	"slices"
	"time"
)

// A session lives for sessionLife from its birth. If its birth is too far in the future, it is
// refused: by more than birthAhead at level 1, and by more than birthAheadMax from level 2 on.
const (
	sessionLife   = time.Hour
	birthAhead    = time.Minute
	birthAheadMax = 24 * time.Hour
)

// Limits of what a group remembers of sessions. If folding them leaves no room, the oldest sessions end
// early, see endEarly. If that does not help, new numbers are answered BUSY. No answer is
// forgotten while its session goes on.
const (
	sessionsMax       = 1 << 18         // of a group, counted once for each shard that they write to; they take about 50 MB of memory
	sessionYoung      = 5 * time.Minute // no session ends before this age, because no client retries a write for longer
	answersMax        = 1 << 20         // of all sessions of a group
	answersBytesMax   = 1 << 30         // of all sessions of a group, in the store
	sessionAnswersMax = 16_384          // of one session in one shard
	sessionBytesMax   = 64 << 20        // of one session in one shard, in the store
	leftoverBytesMax  = 256             // a larger answer is deleted when the client no longer waits for it
	sessionEndsAtOnce = 256             // sessions that one entry ends; the next entries end the others
)

// Limits are how much a group remembers of sessions. 0 means the usual limit. All replicas of a
// group must have the same limits.
type Limits struct {
	Sessions     int
	SessionYoung time.Duration // no session ends before this age
	AnswerBytes  int
}

func (l Limits) sessionsMax() int    { return cmp.Or(l.Sessions, sessionsMax) }
func (l Limits) answerBytesMax() int { return cmp.Or(l.AnswerBytes, answersBytesMax) }
func (l Limits) youngMs() int64      { return cmp.Or(l.SessionYoung, sessionYoung).Milliseconds() }

// SessionID identifies a session: a random number, and when it was chosen.
type SessionID struct {
	Client uint64
	Birth  int64 // unix ms
}

func (id SessionID) append(to []byte) []byte {
	to = binary.BigEndian.AppendUint64(to, id.Client)
	return binary.BigEndian.AppendUint64(to, uint64(id.Birth))
}

func (id SessionID) encode(e *encoder) {
	e.fixed(id.Client)
	e.int(id.Birth)
}

func decodeSessionID(d *decoder) SessionID { return SessionID{Client: d.fixed(), Birth: d.int()} }

// Compare orders sessions by their birth, and then by client.
func (id SessionID) Compare(other SessionID) int {
	return cmp.Or(cmp.Compare(id.Birth, other.Birth), cmp.Compare(id.Client, other.Client))
}

// endsAt is when the session's life is over. At level 1 it ends when the group's time gets there.
func (id SessionID) endsAt() int64 { return id.Birth + sessionLife.Milliseconds() }

// keptAnswer is an answer that the client may still ask for. The answer itself is in the store.
type keptAnswer struct {
	seq  uint64
	size int // in the store
	slot slot
}

// sessionState mirrors what the store has of a session.
type sessionState struct {
	lowest uint64       // writes with lower numbers are refused
	queue  []keptAnswer // ascending by seq; elements before head are dropped
	head   int
	slots  slotSet // taken by the answers
	used   int     // slots from this one on were never used
	bytes  int     // of all answers, in the store
	pins   int     // intents that the session has numbered; it does not end before they are resolved
	aside  bool    // it is not in sessions.ends because of its pins
}

// answers are those that the client still waits for, in ascending order.
func (s *sessionState) answers() []keptAnswer { return s.queue[s.head:] }

// indexOf is where seq is among the answers, or would be inserted.
func (s *sessionState) indexOf(seq uint64) (i int, found bool) {
	answers := s.answers()
	if n := len(answers); n == 0 || answers[n-1].seq < seq { // the usual case
		return n, false
	}
	return slices.BinarySearchFunc(answers, seq, func(k keptAnswer, seq uint64) int { return cmp.Compare(k.seq, seq) })
}

func (s *sessionState) find(seq uint64) (keptAnswer, bool) {
	i, found := s.indexOf(seq)
	if !found {
		return keptAnswer{}, false
	}
	return s.answers()[i], true
}

// insert adds an answer in order. When half of the queue is dropped, the rest moves to the
// front, so that an answer costs only a few copies.
func (s *sessionState) insert(k keptAnswer) {
	if s.head > 0 && s.head >= len(s.answers()) {
		s.queue = s.queue[:copy(s.queue, s.answers())]
		s.head = 0
	}
	i, found := s.indexOf(k.seq)
	if found || k.seq < s.lowest {
		panic(fmt.Sprintf("answer %d of a session whose lowest is %d, there already: %v", k.seq, s.lowest, found))
	}
	s.queue = slices.Insert(s.queue, s.head+i, k)
}

// sessions are the sessions of one copy of a shard.
type sessions struct {
	byID map[SessionID]*sessionState
	ends endHeap // all sessions, the first to end on top
	all  *tally  // of the group
}

// tally counts what all sessions of a group hold together.
type tally struct {
	sessions int
	answers  int
	bytes    int // of answers, in the store
}

// answered reports whether the write has a number that was answered or acknowledged before. Such
// a write has no effect.
func (t *sessions) answered(n Session) bool {
	s := t.get(n.ID)
	if s == nil || n.Seq == 0 {
		return false
	}
	_, known := s.find(n.Seq)
	return known || n.Seq < s.lowest
}

func newSessions(all *tally) *sessions {
	return &sessions{byID: make(map[SessionID]*sessionState), all: all}
}

func (t *sessions) get(id SessionID) *sessionState { return t.byID[id] }

// What full returns.
const (
	sessionFull = "the session has too many unacknowledged answers"
	groupFull   = "the group keeps too many unacknowledged answers"
)

// full says why no answer may be added to s, "" if there is room. s is nil for a new session.
//
// The lowest number that a session waits for always finds room in it. Otherwise answers to
// later numbers could fill the session, and they are dropped only after the lowest one is
// answered.
func (t *sessions) full(s *sessionState, seq, lowest uint64, limits Limits) string {
	if s == nil {
		s = new(sessionState)
	}
	answers := s.answers()
	goes, goesBytes := 0, 0
	if len(answers) >= sessionAnswersMax || s.bytes >= sessionBytesMax || t.all.answers >= answersMax || t.all.bytes >= limits.answerBytesMax() {
		for goes < len(answers) && answers[goes].seq < lowest {
			goesBytes += answers[goes].size
			goes++
		}
	}
	switch {
	case seq != lowest && (len(answers)-goes >= sessionAnswersMax || s.bytes-goesBytes >= sessionBytesMax):
		return sessionFull
	case t.all.answers-goes >= answersMax || t.all.bytes-goesBytes >= limits.answerBytesMax():
		return groupFull
	}
	return ""
}

// open returns the session, and creates it if it is new.
func (t *sessions) open(id SessionID) *sessionState {
	s := t.byID[id]
	if s == nil {
		s = new(sessionState)
		t.byID[id] = s
		t.all.sessions++
		heap.Push(&t.ends, id)
	}
	return s
}

// add adds an answer that s does not have, in a free slot.
func (t *sessions) add(s *sessionState, k keptAnswer) {
	s.slots.occupy(k.slot)
	s.used = max(s.used, int(k.slot)+1)
	s.insert(k)
	s.bytes += k.size
	t.all.answers++
	t.all.bytes += k.size
}

// raise sets a higher lowest number. It removes the answers below it from s, frees their slots
// and returns them. They are valid until the next add.
func (t *sessions) raise(s *sessionState, lowest uint64) (gone []keptAnswer) {
	if lowest <= s.lowest {
		return nil
	}
	s.lowest = lowest
	answers := s.answers()
	n := 0
	for n < len(answers) && answers[n].seq < lowest {
		s.slots.free(answers[n].slot)
		n++
	}
	s.head += n
	t.drop(s, answers[:n])
	return answers[:n]
}

// drop subtracts answers from the counts.
func (t *sessions) drop(s *sessionState, gone []keptAnswer) {
	for i := range gone {
		s.bytes -= gone[i].size
		t.all.bytes -= gone[i].size
	}
	t.all.answers -= len(gone)
}

// rebuild restores a session from the answers that were found in the store. It skips leftovers
// and sorts the rest. If a number was answered twice, the store is damaged.
func (t *sessions) rebuild(s *sessionState) error {
	found := s.queue
	s.queue = nil
	slices.SortFunc(found, func(a, b keptAnswer) int { return cmp.Compare(a.seq, b.seq) })
	for _, k := range found {
		s.used = max(s.used, int(k.slot)+1)
		if k.seq < s.lowest {
			continue
		}
		if other, twice := s.find(k.seq); twice {
			return fmt.Errorf("%w: write %d is answered in slots %d and %d", errMalformed, k.seq, other.slot, k.slot)
		}
		t.add(s, k)
	}
	return nil
}

// nextEnd is when the first session ends. It returns false if there is none.
func (t *sessions) nextEnd() (int64, bool) {
	t.setAside()
	if len(t.ends) == 0 {
		return 0, false
	}
	return t.ends[0].endsAt(), true
}

// setAside takes pinned sessions out of the way of those that may end.
func (t *sessions) setAside() {
	for len(t.ends) > 0 {
		s := t.byID[t.ends[0]]
		if s == nil || s.pins == 0 {
			return
		}
		s.aside = true
		heap.Pop(&t.ends)
	}
}

// unpin undoes one pin.
func (t *sessions) unpin(id SessionID, s *sessionState) {
	s.pins--
	if s.pins == 0 && s.aside {
		s.aside = false
		heap.Push(&t.ends, id)
	}
}

// oldest is the session that ends first among those that are not pinned, nil if there is none.
func (t *sessions) oldest() (SessionID, *sessionState) {
	for t.setAside(); len(t.ends) > 0; t.setAside() {
		if s := t.byID[t.ends[0]]; s != nil {
			return t.ends[0], s
		}
		heap.Pop(&t.ends) // removed before
	}
	return SessionID{}, nil
}

// over is a session whose life is over at a time, nil if there is none.
func (t *sessions) over(time int64) (SessionID, *sessionState) {
	if id, s := t.oldest(); s != nil && id.endsAt() <= time {
		return id, s
	}
	return SessionID{}, nil
}

// remove removes a session.
func (t *sessions) remove(id SessionID) {
	s := t.byID[id]
	t.drop(s, s.answers())
	delete(t.byID, id)
	t.all.sessions--
}

// leave stops counting these sessions in their group.
func (t *sessions) leave() { t.join(new(tally)) }

// join counts these sessions in a group.
func (t *sessions) join(all *tally) {
	var own tally
	for _, s := range t.byID {
		own.sessions++
		own.answers += len(s.answers())
		own.bytes += s.bytes
	}
	t.all.sessions, t.all.answers, t.all.bytes = t.all.sessions-own.sessions, t.all.answers-own.answers, t.all.bytes-own.bytes
	t.all = all
	t.all.sessions, t.all.answers, t.all.bytes = t.all.sessions+own.sessions, t.all.answers+own.answers, t.all.bytes+own.bytes
}

// endHeap orders sessions by their end, and then by client, so that all replicas end the same
// ones first.
type endHeap []SessionID

func (h endHeap) Len() int           { return len(h) }
func (h endHeap) Swap(i, j int)      { h[i], h[j] = h[j], h[i] }
func (h endHeap) Less(i, j int) bool { return h[i].Compare(h[j]) < 0 }

// Push implements heap.Interface.
func (h *endHeap) Push(x any) { *h = append(*h, x.(SessionID)) }

// Pop implements heap.Interface.
func (h *endHeap) Pop() any {
	old := *h
	id := old[len(old)-1]
	*h = old[:len(old)-1]
	return id
}
