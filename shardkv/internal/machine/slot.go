package machine

import (
	"fmt"
	"math/bits"

	"github.com/flotilla-kv/flotilla/raft/statestore"
)

// slot numbers the storage locations of a session's answers. A new answer overwrites an acknowledged one, which saves a
// delete.
//
// An answer takes the lowest free slot. This depends only on the answers that are kept, so it
// is the same at every replica, restarted or not.
type slot uint16

// slotSet is the set of slots in use, one bit for each.
type slotSet []uint64

// lowestFree is the first slot that is not in use.
func (u slotSet) lowestFree() slot {
	for i, word := range u {
		if ^word != 0 {
			return slot(i*64 + bits.TrailingZeros64(^word))
		}
	}
	return slot(len(u) * 64)
}

// occupy marks a free slot as used.
func (u *slotSet) occupy(s slot) {
	for len(*u) <= int(s/64) {
		*u = append(*u, 0)
	}
	bit := uint64(1) << (s % 64)
	if (*u)[s/64]&bit != 0 {
		panic(fmt.Sprintf("slot %d is in use", s))
	}
	(*u)[s/64] |= bit
}

// free marks a slot as free.
func (u slotSet) free(s slot) { u[s/64] &^= 1 << (s % 64) }

// eachAnswer visits all answers in the store range [lo, hi), including acknowledged ones that are not overwritten yet.
// An answer is acknowledged if its seq is below the highest answerHead.lowest of its session. content is valid until
// visit returns.
func eachAnswer(view *statestore.View, lo, hi []byte, visit func(p answerLocation, head answerHead, content []byte, size int)) error {
	it := view.NewIter(lo, hi)
	for ok := it.First(); ok; ok = it.Next() {
		location, valid := splitAnswerKey(it.Key())
		head, content, err := decodeAnswerHead(it.Value())
		if !valid || err != nil {
			it.Close()
			return errMalformed
		}
		visit(location, head, content, len(it.Value()))
	}
	return it.Close()
}
