package sim

import (
	"fmt"
	"slices"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/routing"
)

// The clients that use frames also bundle their transactions, even if they have only a few. They start bursts of similar
// transactions, and cancel some.

// BundleCounts counts what happens to the members of bundles. A transaction counts as a member once it has shared a
// request with another.
type BundleCounts struct {
	Reads, Writes int
	// Alone counts the members that were later sent alone, and Lost those that were cancelled.
	Alone, Lost int
	// InDoubt counts the members that ended with an unknown outcome.
	InDoubt int
	// Undone counts the members with an operation that has failed.
	Undone int
}

func (c *BundleCounts) add(o BundleCounts) {
	c.Reads += o.Reads
	c.Writes += o.Writes
	c.InDoubt += o.InDoubt
	c.Alone += o.Alone
	c.Lost += o.Lost
	c.Undone += o.Undone
}

// burstRole is the part of a txn that only those of bursts use.
type burstRole struct {
	inBurst bool
	// sharedGroup is the first group to which it was sent together with another transaction, or 0.
	sharedGroup uint64
	// wentAlone is true if it was later sent to that group alone.
	wentAlone bool
}

// burstOfTxns sometimes starts transactions that may share a bundle, and reports whether it has.
func (c *client) burstOfTxns() bool {
	w, m := c.w, c.router.Map()
	if c.options.FrameCalls == 0 || m == nil || w.txns.burstPercent == 0 || !w.chance(w.txns.burstPercent) {
		return false
	}
	reads := w.chance(40)
	for range 3 + w.rng.IntN(burstMax) {
		o := w.txnBuilder.newTxn()
		o.inLane = w.chance(w.profile.lanePercent / 2)
		o.inBurst = true
		switch {
		case reads:
			w.txnBuilder.readTogether(o)
		case w.options.Shared:
			w.txnBuilder.fillShared(o, int(w.now/time.Second))
		default:
			w.txnBuilder.transferFrom(o, 0, w.txnBuilder.between64(1, 9))
		}
		c.begin(o)
	}
	if reads && w.chance(50) {
		c.disturbReaders()
	}
	return true
}

// disturbReaders starts readers of all accounts and a series of transfers, so that the readers have to lock their keys.
func (c *client) disturbReaders() {
	w := c.w
	for range 6 {
		o := w.txnBuilder.newTxn()
		o.inBurst = true
		for account := range w.txns.accounts {
			w.txnBuilder.addOp(o, opGet, fmt.Sprint("a", account))
		}
		c.begin(o)
	}
	for i := range time.Duration(20) {
		c.schedule(2*i*w.profile.delay, func() {
			if w.phase == phaseFaulty && c.openCalls < maxCalls-5 {
				o := w.txnBuilder.newTxn()
				w.txnBuilder.transferFrom(o, 0, w.txnBuilder.between64(1, 9))
				c.begin(o)
			}
		})
	}
}

// watchInBurst makes the requests of a call recognizable, and sometimes cancels it or shortens its deadline.
func (c *client) watchInBurst(o *op, call *routing.Call) {
	w := c.w
	for _, message := range call.Request.Ops {
		c.burstOps[message] = o
	}
	call.Request.SkipVersions = w.now/time.Second%2 == 0
	if w.chance(30) {
		call.Deadline = c.now().Add(w.between(500*time.Millisecond, 600*time.Millisecond))
	}
	if w.chance(15) {
		c.schedule(w.upTo(20*w.profile.delay), func() {
			if o.sharedGroup != 0 && o.end == 0 {
				w.counts.Bundles.Lost++
			}
			c.router.Cancel(c.now(), call, routing.ReasonCancelled)
			c.handleRouterOutput()
		})
	}
}

// countMembers finds the transactions of bursts in a request.
func (c *client) countMembers(q *flotillav1.Request) {
	var found []*op
	for _, part := range q.GetTxn().GetParts() {
		for _, message := range part.Ops {
			if o := c.burstOps[message]; o != nil && !slices.Contains(found, o) {
				found = append(found, o)
			}
		}
	}
	counts := &c.w.counts.Bundles
	for _, o := range found {
		switch {
		case len(found) > 1 && o.sharedGroup == 0:
			o.sharedGroup = q.GetGroup()
			if o.then[0].writes() {
				counts.Writes++
			} else {
				counts.Reads++
			}
		case len(found) == 1 && o.sharedGroup == q.GetGroup() && !o.wentAlone:
			o.wentAlone = true
			counts.Alone++
		}
	}
}
