package machine

import (
	"cmp"
	"container/heap"
	"encoding/binary"
	"fmt"
	"slices"
	"time"
)

// A session lives for sessionLifetime from its birth, the time at which the client created it. A session is refused if
// its birth is too far in the future: by more than birthAheadMaxAtLevel1 at level 1, and by more than birthAheadMax
// from level 2 on.
const (
	sessionLifetime       = time.Hour
	birthAheadMaxAtLevel1 = time.Minute
	birthAheadMax         = 24 * time.Hour
)

// Limits on the sessions of a group. If compacting sessions does not make enough room, the oldest ones end early; see
// endEarly. If that does not help either, new writes are answered BUSY. A live session never loses an unacknowledged
// answer.
const (
	// sessionsMax limits the sessions of a group to about 50 MB of memory. A session counts once for each shard that it
	// writes to.
	sessionsMax = 1 << 18
	// sessionAgeMin is the age below which no session ends early. No client retries a write for longer.
	sessionAgeMin = 5 * time.Minute
	// answersMax and answersBytesMax limit the number and the stored size of the answers in a group.
	answersMax      = 1 << 20
	answersBytesMax = 1 << 30
	// sessionAnswersMax and sessionBytesMax are the same limits for one session in one shard.
	sessionAnswersMax = 16_384
	sessionBytesMax   = 64 << 20
	// leftoverBytesMax is the size above which an acknowledged answer is deleted, rather than left to be overwritten.
	leftoverBytesMax = 256
	// sessionEndsAtOnce limits the sessions that one entry ends. Later entries end the rest.
	sessionEndsAtOnce = 256
)

// Limits overrides the limits on sessions. A zero field means the default. All replicas of a group must have the same
// limits.
type Limits struct {
	Sessions int
	// SessionAgeMin is the age below which no session ends early.
	SessionAgeMin time.Duration
	AnswerBytes   int
}

func (l Limits) sessionsMax() int       { return cmp.Or(l.Sessions, sessionsMax) }
func (l Limits) answerBytesMax() int    { return cmp.Or(l.AnswerBytes, answersBytesMax) }
func (l Limits) sessionAgeMinMs() int64 { return cmp.Or(l.SessionAgeMin, sessionAgeMin).Milliseconds() }

// SessionID identifies a session: a random number that the client has chosen, and the time at which it did so.
type SessionID struct {
	Client uint64
	// Birth is the creation time in Unix milliseconds.
	Birth int64
}

func (id SessionID) append(buf []byte) []byte {
	buf = binary.BigEndian.AppendUint64(buf, id.Client)
	return binary.BigEndian.AppendUint64(buf, uint64(id.Birth))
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

// endsAt returns the end of the session's lifetime. At level 1 the session ends as soon as the group's time reaches it.
func (id SessionID) endsAt() int64 { return id.Birth + sessionLifetime.Milliseconds() }

// keptAnswer is an answer that the client may still ask for. The answer itself is in the store.
type keptAnswer struct {
	seq uint64
	// size is the stored size in bytes.
	size int
	slot slot
}

// sessionState is the in-memory index of a session's stored answers.
type sessionState struct {
	// lowest is the lowest unacknowledged sequence number. Writes with lower numbers are refused.
	lowest uint64
	// queue[head:] holds the unacknowledged answers, sorted by seq.
	queue []keptAnswer
	head  int
	// slots is the set of slots that these answers occupy.
	slots slotSet
	// slotCount is one more than the highest slot that was ever used.
	slotCount int
	// bytes is the stored size of the unacknowledged answers.
	bytes int
	// pins counts the intents and running commands that use the session. A pinned session does not end.
	pins int
	// offHeap is true if the session was removed from sessions.ends because it is pinned.
	offHeap bool
}

// answers returns the unacknowledged answers in ascending order.
func (s *sessionState) answers() []keptAnswer { return s.queue[s.head:] }

// indexOf is where seq is among the answers, or would be inserted.
func (s *sessionState) indexOf(seq uint64) (i int, found bool) {
	answers := s.answers()
	if n := len(answers); n == 0 || answers[n-1].seq < seq {
		// Fast path: sequence numbers usually arrive in order.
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

// insert adds an answer in order. It compacts the queue once half of it is unused, which keeps the amortized cost
// constant.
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
	// ends is a heap with the session that ends first on top.
	ends endHeap
	// totals points to the totals of the group if it serves the copy, and otherwise to a separate tally.
	totals *tally
}

// tally counts what all sessions of a group hold together.
type tally struct {
	sessions int
	answers  int
	// bytes is the stored size of the answers.
	bytes int
}

// wasAnswered reports whether the write has a number that was answered or acknowledged before. Such
// a write has no effect.
func (t *sessions) wasAnswered(write Session) bool {
	s := t.get(write.ID)
	if s == nil || write.Seq == 0 {
		return false
	}
	_, known := s.find(write.Seq)
	return known || write.Seq < s.lowest
}

func newSessions(totals *tally) *sessions {
	return &sessions{byID: make(map[SessionID]*sessionState), totals: totals}
}

func (t *sessions) get(id SessionID) *sessionState { return t.byID[id] }

// The messages that sessions.exceededLimit returns.
const (
	sessionFull = "the session has too many unacknowledged answers"
	groupFull   = "the group keeps too many unacknowledged answers"
)

// exceededLimit returns an error message if a limit forbids adding an answer to s, and "" otherwise. s is nil for a new
// session.
//
// The lowest unacknowledged number is exempt from the session's own limits. Otherwise the session could deadlock:
// answers to later numbers could fill it, and the client can acknowledge them only after it has received the answer to
// the lowest number.
func (t *sessions) exceededLimit(s *sessionState, seq, lowest uint64, limits Limits) string {
	if s == nil {
		s = new(sessionState)
	}
	answers := s.answers()
	ackedCount, ackedBytes := 0, 0
	if len(answers) >= sessionAnswersMax || s.bytes >= sessionBytesMax || t.totals.answers >= answersMax || t.totals.bytes >= limits.answerBytesMax() {
		for ackedCount < len(answers) && answers[ackedCount].seq < lowest {
			ackedBytes += answers[ackedCount].size
			ackedCount++
		}
	}
	switch {
	case seq != lowest && (len(answers)-ackedCount >= sessionAnswersMax || s.bytes-ackedBytes >= sessionBytesMax):
		return sessionFull
	case t.totals.answers-ackedCount >= answersMax || t.totals.bytes-ackedBytes >= limits.answerBytesMax():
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
		t.totals.sessions++
		heap.Push(&t.ends, id)
	}
	return s
}

// add adds an answer that s does not have, in a free slot.
func (t *sessions) add(s *sessionState, k keptAnswer) {
	s.slots.occupy(k.slot)
	s.slotCount = max(s.slotCount, int(k.slot)+1)
	s.insert(k)
	s.bytes += k.size
	t.totals.answers++
	t.totals.bytes += k.size
}

// acknowledge acknowledges all numbers below lowest. It removes their answers from s, frees their slots, and returns
// the answers. The result is valid until the next call of add.
func (t *sessions) acknowledge(s *sessionState, lowest uint64) (acknowledged []keptAnswer) {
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
	t.subtractFromCounts(s, answers[:n])
	return answers[:n]
}

// subtractFromCounts subtracts answers from the session's size and from the totals.
func (t *sessions) subtractFromCounts(s *sessionState, answers []keptAnswer) {
	for i := range answers {
		s.bytes -= answers[i].size
		t.totals.bytes -= answers[i].size
	}
	t.totals.answers -= len(answers)
}

// rebuild restores a session from the answers that were found in the store. It skips acknowledged answers and sorts the
// rest. If a number was answered twice, the store is damaged.
func (t *sessions) rebuild(s *sessionState) error {
	storedAnswers := s.queue
	s.queue = nil
	slices.SortFunc(storedAnswers, func(a, b keptAnswer) int { return cmp.Compare(a.seq, b.seq) })
	for _, k := range storedAnswers {
		s.slotCount = max(s.slotCount, int(k.slot)+1)
		if k.seq < s.lowest {
			continue
		}
		if other, isDuplicate := s.find(k.seq); isDuplicate {
			return fmt.Errorf("%w: write %d is answered in slots %d and %d", errMalformed, k.seq, other.slot, k.slot)
		}
		t.add(s, k)
	}
	return nil
}

// nextEnd is when the first session ends. It returns false if there is none.
func (t *sessions) nextEnd() (int64, bool) {
	t.popPinned()
	if len(t.ends) == 0 {
		return 0, false
	}
	return t.ends[0].endsAt(), true
}

// popPinned pops pinned sessions off the top of the heap. unpin puts them back.
func (t *sessions) popPinned() {
	for len(t.ends) > 0 {
		s := t.byID[t.ends[0]]
		if s == nil || s.pins == 0 {
			return
		}
		s.offHeap = true
		heap.Pop(&t.ends)
	}
}

// unpin undoes one pin.
func (t *sessions) unpin(id SessionID, s *sessionState) {
	s.pins--
	if s.pins == 0 && s.offHeap {
		s.offHeap = false
		heap.Push(&t.ends, id)
	}
}

// oldest is the session that ends first among those that are not pinned, nil if there is none.
func (t *sessions) oldest() (SessionID, *sessionState) {
	for t.popPinned(); len(t.ends) > 0; t.popPinned() {
		if s := t.byID[t.ends[0]]; s != nil {
			return t.ends[0], s
		}
		// The session was already removed.
		heap.Pop(&t.ends)
	}
	return SessionID{}, nil
}

// firstExpired returns the oldest unpinned session if its lifetime has run out by the given time, and nil otherwise.
func (t *sessions) firstExpired(time int64) (SessionID, *sessionState) {
	if id, s := t.oldest(); s != nil && id.endsAt() <= time {
		return id, s
	}
	return SessionID{}, nil
}

// remove removes a session.
func (t *sessions) remove(id SessionID) {
	s := t.byID[id]
	t.subtractFromCounts(s, s.answers())
	delete(t.byID, id)
	t.totals.sessions--
}

// detachFromTotals subtracts these sessions from the totals of their group.
func (t *sessions) detachFromTotals() { t.attachToTotals(new(tally)) }

// attachToTotals moves the counts of these sessions from their current tally to the given one.
func (t *sessions) attachToTotals(totals *tally) {
	var counts tally
	for _, s := range t.byID {
		counts.sessions++
		counts.answers += len(s.answers())
		counts.bytes += s.bytes
	}
	t.totals.sessions -= counts.sessions
	t.totals.answers -= counts.answers
	t.totals.bytes -= counts.bytes
	t.totals = totals
	t.totals.sessions += counts.sessions
	t.totals.answers += counts.answers
	t.totals.bytes += counts.bytes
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
