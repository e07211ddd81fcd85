package shardkv

import (
	"fmt"
	"slices"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv/internal/locks"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
	"github.com/flotilla-kv/flotilla/shardkv/internal/requests"
)

// A request for a shard that takes part in a move may have to wait: at the target until the shard is served
// there, which may be soon; at the source if clients write faster than the target copies. It waits for
// a holder in the lock table of its group, an arrival or a pace.

// arrivalWaitMax is how long a request waits for a shard to arrive. Then the client asks the source again, which
// may still serve the shard.
const arrivalWaitMax = 500 * time.Millisecond

// arrival is a shard that is being imported.
type arrival struct {
	locks.Holder
	shard      shardmap.ShardID
	activating bool // Activate is being proposed
}

// arrivalOf returns the arrival of a shard, and notes it if it is new.
func (t *transactions) arrivalOf(shard shardmap.ShardID) *arrival {
	for _, a := range t.arrivals {
		if a.shard == shard {
			return a
		}
	}
	a := &arrival{shard: shard}
	a.Owner = a
	t.Hold(&a.Holder)
	t.arrivals = append(t.arrivals, a)
	return a
}

// isArriving reports whether a shard is being imported.
func (v *movesView) isArriving(shard shardmap.ShardID) bool {
	x, importing := v.Importing(shard)
	return importing && x.Record.State == machine.ShardImporting
}

// shardToWaitFor is the shard for whose move the request may have to wait: its own one, a shard of its
// parts that is moving here, or one of a spread request that is moving away. A spread request waits for no other
// shard to arrive than its own, because the client would take the answer of notYetServed to be about that one.
func shardToWaitFor(r *requests.Request, moves *movesView, shards int) shardmap.ShardID {
	var named []shardmap.ShardID
	switch {
	case r.Txn != nil:
		for _, p := range r.Txn.Parts() {
			named = append(named, p.Shard)
		}
	case r.Program != nil && r.Program.Spread:
		for _, key := range r.Program.Keys {
			named = append(named, shardmap.Shard(key, shards))
		}
	}
	wait, spread := r.Shard, r.Spread != nil || r.Program != nil
	for _, shard := range named {
		if _, importing := moves.Importing(shard); importing && (!spread || shard == r.Shard) {
			return shard
		}
		if _, exporting := moves.Exporting(shard); exporting && spread {
			wait = shard // it may be slowed down
		}
	}
	return wait
}

// waitForShard makes a request wait if its shard is being imported, or its requests are slowed down. It then
// calls keep, and later the function that keep returns, which carries the request out.
func (s *Server) waitForShard(g *group, c *call, shard shardmap.ShardID, bytes int, keep func() func()) (waits bool) {
	leads := s.leads(*s.host.Load(), g.id)
	w := &waiter{group: g, call: c, anywhere: !c.changes, since: s.now()}
	w.Bytes = bytes
	if !c.changes {
		w.Mode = locks.Read
	}
	t := &g.txns
	t.mu.Lock()
	if p := t.paceOf(shard); p != nil && p.slows(w.since) {
		w.until, w.Until = p.nextStart(w.since), &p.Holder
		t.Hold(&p.Holder)
	} else if g.machine.movesNow().isArriving(shard) && (leads || !c.changes) { // read with the lock held: otherwise openGates could miss this request
		w.Until = &t.arrivalOf(shard).Holder
	}
	if w.Until == nil || t.closed != nil {
		t.mu.Unlock()
		return false
	}
	s.attach(w)
	if c.answered.Load() { // checked after attach: an answer from now on finds the request
		t.mu.Unlock()
		return true
	}
	outcome, _ := t.Enter(&w.Waiter, t.hasRoom(w) && w.until.Sub(w.since) <= paceAhead)
	if outcome == locks.Waits {
		if p, paced := w.Until.Owner.(*pace); paced {
			p.last = w.until
		}
		carryOut := keep()
		w.run = func() {
			c.waiter.Store(nil)
			carryOut()
		}
	}
	t.updateBusy()
	t.mu.Unlock()
	switch outcome {
	case locks.Admitted: // a write that follows Activate in the log
		c.waiter.Store(nil)
		return false
	case locks.Refused:
		s.answer(c, busy("shard %d is moving, and too many requests already wait for it", shard))
	case locks.Waits:
		s.drivers.add(g)
	}
	return true
}

// openGates continues requests whose shard is served, or whose turn has come, in the order of arrival. It
// returns when to call again, 0 if that is not needed.
func (s *Server) openGates(g *group, now time.Time) (again time.Duration) {
	var late []*call
	t := &g.txns
	t.mu.Lock()
	moves := g.machine.movesNow()
	t.arrivals = slices.DeleteFunc(t.arrivals, func(a *arrival) bool {
		if !moves.isArriving(a.shard) {
			t.resume(t.Release(&a.Holder))
			return true
		}
		for _, w := range t.WaitersFor(&a.Holder) {
			if x := w.Owner.(*waiter); now.Sub(x.since) >= arrivalWaitMax && t.Refuse(w) {
				late = append(late, x.call)
			}
		}
		return false
	})
	for _, p := range t.paces {
		for _, w := range t.WaitersFor(&p.Holder) {
			if p.interval == 0 || !now.Before(w.Owner.(*waiter).until) {
				t.resume(t.Pass(w))
			}
		}
		if !p.IsWaitedFor() {
			t.Release(&p.Holder)
		}
	}
	t.forgetPaces(now)
	switch waiting := t.waitingForShards(); {
	case waiting > 0 && t.slows.Load():
		again = paceRelease
	case waiting > 0 || t.slows.Load():
		again = moveCheck
	}
	t.updateBusy()
	t.mu.Unlock()
	for _, c := range late {
		s.answer(c, s.notYetServed(g, c, moves))
	}
	s.continueRequests(g)
	return again
}

// notYetServed sends a client back to the source of an arriving shard.
func (s *Server) notYetServed(g *group, c *call, moves *movesView) *flotillav1.Response {
	shard := c.waiter.Load().Until.Owner.(*arrival).shard
	x, _ := moves.Importing(shard)
	a := machine.NotServed(g.id, shard, x.Record)
	a.Message = fmt.Sprintf("shard %d is moving to group %d, which does not serve it yet", shard, g.id)
	return requests.EncodeAnswer(a, c.id)
}

// hasGates reports whether requests wait for shards, or may have to.
func (t *transactions) hasGates() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return len(t.arrivals)+len(t.paces) > 0
}

// waitingForShards counts the requests that wait for a shard.
func (t *transactions) waitingForShards() (n int) {
	for _, a := range t.arrivals {
		n += len(t.WaitersFor(&a.Holder))
	}
	for _, p := range t.paces {
		n += len(t.WaitersFor(&p.Holder))
	}
	return n
}

// activates notes that Activate is about to be proposed for a shard.
func (t *transactions) activates(shard shardmap.ShardID) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.arrivalOf(shard).activating = true
}

// followActivate lets writes follow Activate in the log, which was proposed, unless it was already decided. If
// Activate has no effect, they are refused when they are applied.
func (t *transactions) followActivate(shard shardmap.ShardID) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, a := range t.arrivals {
		if a.shard == shard && a.activating {
			t.resume(t.Releasing(&a.Holder, true))
		}
	}
}

// activated ends what activates began, because Activate is decided.
func (t *transactions) activated(shard shardmap.ShardID) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, a := range t.arrivals { // it may have arrived already
		if a.shard == shard {
			a.activating = false
			t.Releasing(&a.Holder, false)
		}
	}
}

// A move converges if the target copies changes faster than clients make them. If the target
// makes progress but falls behind, the source slows the shard's requests down to half the
// target's pace. If the target asks for nothing, no request waits for it.

// Limits of slowing requests down.
const (
	paceAfter   = 300 * time.Millisecond // how long the target must have fallen behind
	paceEvery   = 200 * time.Millisecond // how often the target's pace is measured
	paceMax     = 2 * time.Second        // the longest wait between two requests: a slow target may need that for a value of 4 MiB
	paceMin     = 20 * time.Microsecond  // shorter waits are left out
	paceForgets = time.Second            // after the target's last question, at least; see pace.patience
	paceKept    = 30 * time.Second       // the longest time between two questions that is measured
	paceAhead   = 500 * time.Millisecond // how long a request may wait; beyond this it is answered BUSY
	paceRelease = 2 * time.Millisecond
	paceAtLeast = 8 // pages that the target must be behind
	// paceTouches is 2 for the key and the answer that a request may touch, times 2 so that the
	// target catches up.
	paceTouches = 2 * 2
)

// pace is how the requests for a shard are slowed down. They wait for it as for a lock.
type pace struct {
	locks.Holder
	shard    shardmap.ShardID
	move     machine.MigrationID
	behind   time.Time     // when the target fell behind; zero if it has caught up
	pages    int           // that the target has copied since then
	measured time.Time     // when counting touches began
	touches  int           // that the target has copied since then
	asked    time.Time     // when the target last asked
	gap      time.Duration // between its last two questions
	interval time.Duration // between two requests; 0 if they need not wait
	last     time.Time     // until when the last of them waits
}

// paceOf returns the pace of a shard, nil if there is none.
func (t *transactions) paceOf(shard shardmap.ShardID) *pace {
	for _, p := range t.paces {
		if p.shard == shard {
			return p
		}
	}
	return nil
}

// measurePace notes that the target of a move copies so many touches, and whether it has caught up with them.
func (t *transactions) measurePace(now time.Time, shard shardmap.ShardID, move machine.MigrationID, touches int, all bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	p := t.paceOf(shard)
	if p == nil {
		p = &pace{shard: shard}
		p.Owner = p
		t.paces = append(t.paces, p)
	}
	if p.move != move {
		p.move, p.behind, p.interval = move, time.Time{}, 0
	}
	p.measure(now, touches, all)
	t.updateSlows()
}

// measure counts a page that the target has copied.
func (p *pace) measure(now time.Time, touches int, all bool) {
	if !p.asked.IsZero() {
		p.gap = min(now.Sub(p.asked), paceKept)
	}
	p.asked = now
	if all {
		p.behind = time.Time{}
		p.interval /= 2
		if p.interval < paceMin {
			p.interval = 0
		}
		return
	}
	if p.behind.IsZero() {
		p.behind, p.pages, p.measured, p.touches = now, 0, now, 0
	}
	p.pages++
	p.touches += touches
	since := now.Sub(p.measured)
	if p.pages >= paceAtLeast && now.Sub(p.behind) >= paceAfter && since >= paceEvery {
		p.interval = min(since*paceTouches/time.Duration(max(1, p.touches)), paceMax)
		p.measured, p.touches = now, 0
	}
}

// patience is how long requests are slowed down after the target's last question. On a slow link a page takes
// longer than paceForgets.
func (p *pace) patience() time.Duration { return max(paceForgets, 2*p.gap) }

// slows reports whether a request has to wait.
func (p *pace) slows(now time.Time) bool {
	if now.Sub(p.asked) > p.patience() {
		p.interval = 0
	}
	return p.interval > 0 || p.IsWaitedFor()
}

// nextStart is when the next request may go on. Requests stay in order.
func (p *pace) nextStart(now time.Time) time.Time {
	if next := p.last.Add(p.interval); next.After(now) {
		return next
	}
	return now
}

// forgetPaces removes shards whose target does not ask any more and that have no waiting requests.
func (t *transactions) forgetPaces(now time.Time) {
	t.paces = slices.DeleteFunc(t.paces, func(p *pace) bool {
		behind := !p.behind.IsZero() && now.Sub(p.asked) <= paceKept
		return !p.slows(now) && !behind && now.Sub(p.asked) > p.patience()
	})
	t.updateSlows()
}

// updateSlows updates slows.
func (t *transactions) updateSlows() {
	t.slows.Store(slices.ContainsFunc(t.paces, func(p *pace) bool { return p.interval > 0 || p.IsWaitedFor() }))
}
