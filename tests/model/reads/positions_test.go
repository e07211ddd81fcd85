package reads

import (
	"testing"

	"github.com/flotilla-kv/flotilla/tests/model/explore"
)

const (
	positionsFirst rule = "a read uses the positions from before its round"
	waitForLocks   rule = "a read waits for locked keys"
	countDeletes   rule = "a delete is a change"
	countArrivals  rule = "the arrival of a shard is a change"
)

// positionState has a transaction, and a key in each shard that is added and deleted. A scan reads both shards.
type positionState struct {
	// stored is what the groups have. The transaction has taken effect once its home has it.
	stored    writes
	toggles   [2]uint8
	hasIntent bool
	hasMoved  bool
	// hasChanged says whether a group has had a change since its position.
	hasChanged [groupCount]bool

	hasBegun bool
	// occurred is the set of contents that the store has had during the scan.
	occurred       uint16
	read, seen     writes
	hasBeenRefused bool
}

func (s *positionState) owner(shard int) int {
	if shard == 1 && s.hasMoved {
		return groupC
	}
	return shard
}

type positionModel struct{ broken rule }

func (m positionModel) Next(s positionState, visit func(positionState, string)) {
	step := func(isEnabled bool, name string, change func(*positionState)) {
		next := s
		if !isEnabled || s.hasBeenRefused || s.read == ofShard0|ofShard1 {
			return
		}
		change(&next)
		content := next.stored
		if content&txnAtHome != 0 {
			content |= txnAtParticipant
		}
		if next.hasBegun {
			next.occurred |= 1 << content
		}
		visit(next, name)
	}
	isDecided := s.stored&txnAtHome != 0
	step(!isDecided && !s.hasIntent, "prepare", func(s *positionState) { s.hasIntent = true })
	step(!isDecided && s.hasIntent, "decide", func(s *positionState) { s.stored |= txnAtHome; s.hasChanged[groupA] = true })
	step(isDecided && s.hasIntent, "resolve", func(s *positionState) {
		s.stored, s.hasIntent, s.hasChanged[s.owner(1)] = s.stored|txnAtParticipant, false, true
	})
	step(!s.hasMoved && !s.hasIntent, "move", func(s *positionState) { s.hasMoved, s.hasChanged[groupC] = true, m.broken != countArrivals })
	step(!s.hasBegun, "begin", func(s *positionState) { s.hasBegun, s.hasChanged = true, [groupCount]bool{} })
	for shard, keys := range [2]writes{ofShard0, ofShard1} {
		group, key := s.owner(shard), keys&(firstWrite|secondWrite)
		step(s.toggles[shard] < 2, "add or delete a key", func(s *positionState) {
			s.toggles[shard]++
			s.stored ^= key
			s.hasChanged[group] = s.hasChanged[group] || s.stored&key != 0 || m.broken != countDeletes
		})
		step(m.broken == positionsFirst, "take a newer position", func(s *positionState) { s.hasChanged[group] = false })
		isLocked := shard == 1 && s.hasIntent && m.broken != waitForLocks
		step(s.hasBegun && s.read&keys == 0 && !isLocked, "read a shard", func(s *positionState) {
			s.read, s.seen, s.hasBeenRefused = s.read|keys, s.seen|s.stored&keys, s.hasChanged[group]
		})
	}
}

func (positionModel) Check(s positionState) (violated string, isResult bool) {
	isResult = s.read == ofShard0|ofShard1 && !s.hasBeenRefused
	if isResult && s.occurred&(1<<s.seen) == 0 {
		return "linearizable", true
	}
	return "", isResult
}

func TestPositions(t *testing.T) {
	explore.WantViolation(t, positionModel{noRule}, "")
	for _, broken := range []rule{positionsFirst, waitForLocks, countDeletes, countArrivals} {
		explore.WantViolation(t, positionModel{broken}, "linearizable")
	}
}
