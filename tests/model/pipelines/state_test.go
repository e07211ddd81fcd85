package pipelines

import (
	"strings"
	"unicode"
)

// The keys x and y begin in the groups of the same number. The home of shared transactions begins in a third group.
const (
	x = iota
	y
	home
	shardCount

	keyCount = 2
	// spareGroup is the target of moves.
	spareGroup = shardCount
	actorsMax  = 4
)

// value is a list of tokens. A write appends one, and removes the TTL.
type value struct {
	// tokens has a hexadecimal digit for each.
	tokens uint32
	// writes also counts those whose tokens have expired.
	writes uint8
	// hasTTL is true if the value expires at time 1.
	hasTTL bool
}

const firstToken = 1

func (v value) at(time uint8) value {
	if v.hasTTL && time > 0 {
		return value{writes: v.writes}
	}
	return v
}

func (v value) isPrefixOf(other value) bool {
	return v.tokens == other.tokens>>(4*(other.writes-v.writes))
}

func (v value) hasFirstToken() bool { return v.tokens>>(4*v.writes) == firstToken }

// request is what an actor does. Its first letter is its kind, and each further letter is a key that it writes, or reads if
// that is in upper case. A + separates the runs of a bundle.
type request string

const (
	sharedTxn = 'S'
	// lockingTxn is a program, or the transaction of a Go client. It locks x, and is decided at y.
	lockingTxn  = 'T'
	singleWrite = 'W'
	singleRead  = 'R'
)

func (r request) kind() byte { return r[0] }

func (r request) uses(key int) bool {
	return strings.ContainsFunc(string(r[1:]), func(c rune) bool { return unicode.ToLower(c) == rune("xy"[key]) })
}

// onlyKey returns the key of a single write or read.
func (r request) onlyKey() int { return strings.IndexByte("xy", byte(unicode.ToLower(rune(r[1])))) }

type phase uint8

const (
	running phase = iota
	// aborting is a transaction that releases its marks, and then tries again.
	aborting
	// stopped is one whose router has died.
	stopped
	abandoned
	decided
	// reading is a read that has its read index.
	reading
	ended
)

type actor struct {
	phase phase
	// isOrdered is true in the second attempt, which marks one group after another, and may wait.
	isOrdered bool
	// isLate is true if the actor has seen a moment after the cut. From the decision on, it is true if that was after the cut.
	isLate bool
	// expected is what a transaction has found in the ideal store, and what a read must see at least.
	expected [keyCount]value
}

// intent is a mark or a lock.
type intent struct {
	isHeld bool
	// time is that of its prepare.
	time uint8
	// delaysRead is true if the intent is older than the read index of the model's read.
	delaysRead bool
}

// keyState is a key in its group.
type keyState struct {
	value   value
	intents [actorsMax]intent
}

func (k *keyState) isHeld() bool { return k.intents != [actorsMax]intent{} }

// cutKey is a key as of the cut.
type cutKey struct {
	isTaken bool
	keyState
	time uint8
	// patched is its value in a view.
	patched value
}

type state struct {
	hasBegun bool
	actors   [actorsMax]actor
	keys     [keyCount]keyState
	// queued is the actor, plus 1, that waits for a key to be free of marks.
	queued [keyCount]uint8
	// decisions has the shared transactions, plus 1, in the order of the home's log.
	decisions [actorsMax]uint8
	hasMoved  [shardCount]bool
	// time is that of x, which is the only key with a TTL.
	time uint8

	// hasPassed is true for a group whose moment is after the cut.
	hasPassed [shardCount + 1]bool
	cut       [keyCount]cutKey

	ideal, idealAtCut [keyCount]value
	wasSeenExpired    bool
	violated          guarantee
}

func (s *state) groupOf(shard int) int {
	if s.hasMoved[shard] {
		return spareGroup
	}
	return shard
}

func (s *state) isLate(shard int) bool { return s.hasPassed[s.groupOf(shard)] }

// raise passes a moment to the group of a shard, and returns the group's own. It must come before the step's changes.
func (s *state) raise(shard int, isLate bool) bool {
	group := s.groupOf(shard)
	s.hasPassed[group] = s.hasPassed[group] || isLate
	for key, k := range s.keys {
		if s.isLate(key) && !s.cut[key].isTaken {
			s.cut[key] = cutKey{isTaken: true, keyState: k, time: s.time, patched: k.value}
		}
	}
	return s.hasPassed[group]
}

func (s *state) fail(isViolated bool, g guarantee) {
	if isViolated && s.violated == "" {
		s.violated = g
	}
}
