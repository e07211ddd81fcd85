package leader

import (
	"fmt"
	"slices"
	"time"

	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv/internal/locks"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
)

// A request for a shard that takes part in a move may have to wait: at the target until the shard is served there,
// which may be soon; at the source if clients write faster than the target copies. It waits for a holder in the table
// of keys, an arrival or a pace.

const (
	// ArrivalWaitMax is how long a request waits for a shard to arrive. Then the client asks the source again, which
	// may still serve the shard.
	ArrivalWaitMax = 500 * time.Millisecond
	// movesCheck is how often waiting requests are looked at if nothing happens.
	movesCheck = 100 * time.Millisecond
)

// moves are the shards that requests wait for, or may have to.
type moves struct {
	arrivals []*arrival
	paces    []*pace
}

// arrival is a shard that is being imported.
type arrival struct {
	holder
	shard      shardmap.ShardID
	activating bool // Activate is being proposed
}

// arrivalOf returns the arrival of a shard, and notes it if it is new.
func (g *Group) arrivalOf(shard shardmap.ShardID) *arrival {
	for _, a := range g.moves.arrivals {
		if a.shard == shard {
			return a
		}
	}
	a := &arrival{shard: shard}
	a.Owner.other = fmt.Sprintf("shard %d is moving here, and is not served yet", shard)
	g.keys.Hold(&a.holder)
	g.moves.arrivals = append(g.moves.arrivals, a)
	return a
}

func (g *Group) isArriving(shard shardmap.ShardID) bool {
	x, importing := g.replica.Moves().Importing(shard)
	return importing && x.Record.State == machine.ShardImporting
}

// shardToWaitFor is the shard for whose move a request may have to wait: its own, another one that is moving here, or
// with Split one that is moving away. With Split it waits for no other shard to arrive than its own, because the client
// would take a refusal to be about that one.
func (g *Group) shardToWaitFor(r *Request, others []shardmap.ShardID) shardmap.ShardID {
	moves, wait := g.replica.Moves(), r.Shard
	for _, shard := range others {
		if _, importing := moves.Importing(shard); importing && (r.IfHeld != Split || shard == r.Shard) {
			return shard
		}
		if _, exporting := moves.Exporting(shard); exporting && r.IfHeld == Split {
			wait = shard // it may be slowed down
		}
	}
	return wait
}

// waitsForShard makes a new request wait or refuses it, if its shard is being imported or is slowed down.
//
// A step that only helps to end a transaction never waits: those before it may wait for the transaction's locks.
func (g *Group) waitsForShard(r *Request, command machine.Command, others []shardmap.ShardID) bool {
	if r.Kind == Drain || g.closed != nil || r.Kind == Txn && len(partsOf(r.decoded(command), nil)) == 0 {
		return false
	}
	shard, now := g.shardToWaitFor(r, others), g.now.Time
	p, until := g.paceOf(shard), now
	var by *holder
	switch {
	case p != nil && p.slows(now) && r.IfHeld != Skip:
		by, until = &p.holder, p.nextStart(now)
		g.keys.Hold(by)
	case r.IfHeld == Skip && !r.mayChange(): // it has no number, so it needs no shard
		return false
	case g.isArriving(shard) && (g.now.Leads || !r.mayChange()):
		by, p = &g.arrivalOf(shard).holder, nil
	default:
		return false
	}
	g.out.CheckMoves = true
	w := newWaiter(r, locks.Write)
	if !r.mayChange() {
		w.Mode, w.anyReplica = locks.Read, true
	}
	w.Until, w.forShard, w.since, w.until = by, true, now, until
	switch outcome, _ := g.keys.Enter(&w.queued, hasRoom(&g.keys, w) && until.Sub(now) <= paceAhead); outcome {
	case locks.Admitted: // a write that follows Activate in the log
		return false
	case locks.Refused:
		g.fail(r, refusal(Busy, "shard %d is moving, and too many requests already wait for it", shard))
	case locks.Waits:
		r.state, r.waiter = waiting, w
		if p != nil {
			p.last = until
		}
	}
	return true
}

// checkMoves lets requests go on whose shard is served, or whose turn has come, in the order of arrival.
func (g *Group) checkMoves() {
	g.moves.arrivals = slices.DeleteFunc(g.moves.arrivals, func(a *arrival) bool {
		if !g.isArriving(a.shard) {
			g.markReady(g.keys.Release(&a.holder))
			return true
		}
		for _, w := range g.keys.WaitersFor(&a.holder) {
			if w := w.Owner; g.now.Time.Sub(w.since) >= ArrivalWaitMax {
				g.answer(Answer{Request: w.request, Result: g.notYetServed(a.shard)})
			}
		}
		return false
	})
	for _, p := range g.moves.paces {
		for _, w := range g.keys.WaitersFor(&p.holder) {
			if p.interval == 0 || !g.now.Time.Before(w.Owner.until) {
				g.markReady(g.keys.Pass(w))
			}
		}
		if !p.IsWaitedFor() {
			g.keys.Release(&p.holder)
		}
	}
	g.moves.paces = slices.DeleteFunc(g.moves.paces, func(p *pace) bool { return p.isOver(g.now.Time) })
}

// notYetServed sends a client back to the source of an arriving shard.
func (g *Group) notYetServed(shard shardmap.ShardID) *machine.Answer {
	x, _ := g.replica.Moves().Importing(shard)
	a := machine.NotServed(g.id, shard, x.Record)
	a.Message = fmt.Sprintf("shard %d is moving to group %d, which does not serve it yet", shard, g.id)
	return a
}

// HasMoves reports whether the group has to be stepped with MovesChecked when a move makes progress.
func (g *Group) HasMoves() bool { return len(g.moves.arrivals)+len(g.moves.paces) > 0 }

// NextMovesCheck says when the group has to be stepped with MovesChecked anyway; 0 means never.
func (g *Group) NextMovesCheck() time.Duration {
	switch waits, slows := g.waitingForShards() > 0, g.Slows(); {
	case waits && slows:
		return paceRelease
	case waits || slows:
		return movesCheck
	}
	return 0
}

// waitingForShards counts the requests that wait for a shard.
func (g *Group) waitingForShards() (n int) {
	for _, a := range g.moves.arrivals {
		n += len(g.keys.WaitersFor(&a.holder))
	}
	for _, p := range g.moves.paces {
		n += len(g.keys.WaitersFor(&p.holder))
	}
	return n
}

// Stage is how far Activate has come. ActivateDecided may come before ActivateProposed.
type Stage byte

// The stages of Activate.
const (
	ActivateBegins Stage = iota // it is about to be proposed
	ActivateProposed
	ActivateDecided
)

// activation lets writes follow Activate in the log. If it has no effect, they are refused when they are applied.
func (g *Group) activation(shard shardmap.ShardID, stage Stage) {
	if stage == ActivateBegins {
		g.arrivalOf(shard).activating = true
		return
	}
	for _, a := range g.moves.arrivals { // it may have arrived already
		if a.shard == shard {
			a.activating = a.activating && stage == ActivateProposed
			g.markReady(g.keys.Releasing(&a.holder, a.activating))
		}
	}
	if stage == ActivateProposed {
		g.checkMoves()
	}
}

// A shard is not handed off while transactions have locked its keys. So the hand-off waits for them, and new ones wait
// for the hand-off, usually for milliseconds. If a transaction waits for a group that does not answer, the shard's
// other transactions go on, and the move tries again later.

// drainOld is the age of a lock that a hand-off does not wait for.
const drainOld = time.Second

func (g *Group) drain(r *Request) {
	for _, x := range g.holding() {
		old := !x.doubt.since.IsZero() && g.now.Time.Sub(x.doubt.since) > drainOld
		if old && slices.ContainsFunc(x.Keys, func(k locks.Key) bool { return k.Shard == r.Shard }) {
			g.fail(r, g.blockedBy(&x.holder))
			return
		}
	}
	r.waiter = newWaiter(r, locks.Barrier)
	r.waiter.Spans = []locks.Span{{Shard: r.Shard}}
	g.enter(r)
}
