package sim

import (
	"fmt"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
)

// choose draws an operation or a transaction.
func (c *client) choose() *op {
	if c.isOnlooker() {
		return c.chooseSnapshot()
	}
	if c.w.chance(c.w.txns.percent) {
		return c.chooseTxn()
	}
	return c.chooseOne()
}

// chooseOne draws an operation on one key. The first letter of a key gives its use: "r" is a register, "c" a counter,
// "l" a list of tokens, and "t" a key with a TTL.
func (c *client) chooseOne() *op {
	w := c.w
	h := &w.history
	o := h.new()
	o.inLane = w.chance(w.profile.lanePercent)
	keyIndex := w.rng.IntN(w.profile.keys)
	switch n := w.rng.IntN(100); {
	case n < 25:
		o.kind = opAppend
		o.key = fmt.Sprint("l", keyIndex)
		o.value = fmt.Sprintf("%d,", o.id)
	case n < 40:
		o.kind = opIncr
		o.key = fmt.Sprint("c", keyIndex)
		o.delta = 1
	case n < 65:
		o.kind = opGet
		o.key = fmt.Sprint(string("rcl"[w.rng.IntN(3)]), keyIndex)
		switch w.rng.IntN(5) {
		case 0:
			o.allowFollower = true
		case 1:
			o.consistency = flotillav1.Consistency_LEASE
		}
	case n < 75:
		o.kind = opPut
		o.key = fmt.Sprint("r", keyIndex)
		o.value = fmt.Sprint(o.id)
	case n < 85:
		o.kind = opCAS
		o.key = fmt.Sprint("r", keyIndex)
		o.value = fmt.Sprint(o.id)
		if last := h.lastReads[o.key]; last != nil {
			o.old = last.result
			o.hasOld = last.present
		}
	case n < 90:
		o.kind = opDelete
		o.key = fmt.Sprint("r", keyIndex)
	case n < 95:
		o.kind = opStale
		o.key = fmt.Sprint(string("rl"[w.rng.IntN(2)]), keyIndex)
	default:
		o.kind = opTTL
		o.key = fmt.Sprint("t", w.rng.IntN(8))
		o.value = fmt.Sprint(o.id)
	}
	return o
}
