package leader

import (
	"fmt"
	"slices"
	"time"

	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv/internal/locks"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
)

// A request for a moving shard may have to wait. At the target it waits until the shard is served there. At the source
// it is throttled if clients write faster than the target copies. Both cases use the lock table: the request waits for
// a holder as if that were a lock. At the target the holder is embedded in the type arrival, and at the source in the
// type pace.

const (
	// ArrivalWaitMax is how long a request waits for a shard to arrive. Then the client asks the source again, which
	// may still serve the shard.
	ArrivalWaitMax = 500 * time.Millisecond
	// movesCheckInterval is the interval at which waiting requests are checked if no event triggers a check.
	movesCheckInterval = 100 * time.Millisecond
)

// moves tracks the moving shards that can delay requests.
type moves struct {
	arrivals []*arrival
	paces    []*pace
}

// arrival is a shard that is being imported.
type arrival struct {
	holder
	shard shardmap.ShardID
	// isActivating is true while the Activate entry is being proposed.
	isActivating bool
}

// arrivalOf returns the arrival of a shard, and creates it if necessary.
func (g *Group) arrivalOf(shard shardmap.ShardID) *arrival {
	for _, a := range g.moves.arrivals {
		if a.shard == shard {
			return a
		}
	}
	a := &arrival{shard: shard}
	a.Owner.refusalText = fmt.Sprintf("shard %d is moving here, and is not served yet", shard)
	g.lockTable.Hold(&a.holder)
	g.moves.arrivals = append(g.moves.arrivals, a)
	return a
}

func (g *Group) isArriving(shard shardmap.ShardID) bool {
	status, importing := g.replica.Moves().FindImport(shard)
	return importing && status.Record.State == machine.ShardImporting
}

// shardToWaitFor returns the shard whose move may delay a request. The default is r.Shard, but a shard that is being
// imported takes precedence.
//
// A request with the policy Split waits only for the import of r.Shard, because the client would attribute a refusal to
// that shard. It can be throttled for any of its shards that is being exported.
func (g *Group) shardToWaitFor(r *Request, otherShards []shardmap.ShardID) shardmap.ShardID {
	moves := g.replica.Moves()
	waitShard := r.Shard
	for _, shard := range otherShards {
		if _, importing := moves.FindImport(shard); importing && (r.IfHeld != Split || shard == r.Shard) {
			return shard
		}
		if _, exporting := moves.FindExport(shard); exporting && r.IfHeld == Split {
			// The shard may be throttled.
			waitShard = shard
		}
	}
	return waitShard
}

// waitsForShard queues or refuses a new request if its shard is being imported or is throttled. It returns true if it
// has done either, and false if the request may begin.
//
// Steps without parts, such as Resolve, never wait, because the requests ahead of them may be waiting for the locks
// that they release.
func (g *Group) waitsForShard(r *Request, command machine.Command, otherShards []shardmap.ShardID) bool {
	if r.Kind == Drain || g.closeErr != nil {
		return false
	}
	if r.Kind == Txn && len(partsOf(r.decodedCommand(command), nil)) == 0 {
		return false
	}
	shard := g.shardToWaitFor(r, otherShards)
	now := g.now.Time
	p := g.paceOf(shard)
	releaseTime := now
	var blocker *holder
	switch {
	case p != nil && p.mustThrottle(now) && r.IfHeld != Skip:
		blocker = &p.holder
		releaseTime = p.nextStart(now)
		g.lockTable.Hold(blocker)
	case r.IfHeld == Skip && !r.mayChange():
		// A frame needs r.Shard only to record its answer there, and a frame of reads records none.
		return false
	case g.isArriving(shard) && (g.now.IsLeader || !r.mayChange()):
		blocker = &g.arrivalOf(shard).holder
		p = nil
	default:
		return false
	}
	g.out.CheckMoves = true
	w := newWaiter(r, locks.Write)
	if !r.mayChange() {
		w.Mode = locks.Read
		w.allowsFollower = true
	}
	w.AwaitedHolder = blocker
	w.waitsForShard = true
	w.waitingSince = now
	w.releaseTime = releaseTime
	switch outcome, _ := g.lockTable.Enter(&w.tableEntry, hasRoom(&g.lockTable, w) && releaseTime.Sub(now) <= paceWaitMax); outcome {
	case locks.Admitted:
		// Activate is already proposed, so the write can follow it in the log.
		return false
	case locks.Refused:
		g.fail(r, refusal(Busy, "shard %d is moving, and too many requests already wait for it", shard))
	case locks.Queued:
		r.state = waiting
		r.waiter = w
		if p != nil {
			p.lastRelease = releaseTime
		}
	}
	return true
}

// checkMoves releases the requests whose shard has arrived or whose throttling delay is over, in the order of arrival.
func (g *Group) checkMoves() {
	g.moves.arrivals = slices.DeleteFunc(g.moves.arrivals, func(a *arrival) bool {
		if !g.isArriving(a.shard) {
			g.markReady(g.lockTable.Release(&a.holder))
			return true
		}
		for _, w := range g.lockTable.WaitersBlockedBy(&a.holder) {
			if w := w.Owner; g.now.Time.Sub(w.waitingSince) >= ArrivalWaitMax {
				g.answer(Answer{Request: w.request, Result: g.notYetServed(a.shard)})
			}
		}
		return false
	})
	for _, p := range g.moves.paces {
		for _, w := range g.lockTable.WaitersBlockedBy(&p.holder) {
			if p.interval == 0 || !g.now.Time.Before(w.Owner.releaseTime) {
				g.markReady(g.lockTable.SkipAwaitedHolder(w))
			}
		}
		if !p.IsWaitedFor() {
			g.lockTable.Release(&p.holder)
		}
	}
	g.moves.paces = slices.DeleteFunc(g.moves.paces, func(p *pace) bool { return p.isOver(g.now.Time) })
}

// notYetServed sends a client back to the source of an arriving shard.
func (g *Group) notYetServed(shard shardmap.ShardID) *machine.Answer {
	status, _ := g.replica.Moves().FindImport(shard)
	a := machine.NotServed(g.id, shard, status.Record)
	a.Message = fmt.Sprintf("shard %d is moving to group %d, which does not serve it yet", shard, g.id)
	return a
}

// HasMoves reports whether the caller must pass in MovesChecked when a move makes progress.
func (g *Group) HasMoves() bool { return len(g.moves.arrivals)+len(g.moves.paces) > 0 }

// NextMovesCheck returns the delay after which the caller must pass in MovesChecked even without progress. 0 means
// never.
func (g *Group) NextMovesCheck() time.Duration {
	switch hasWaiters, isThrottling := g.waitingForShards() > 0, g.IsThrottling(); {
	case hasWaiters && isThrottling:
		return releaseCheckInterval
	case hasWaiters || isThrottling:
		return movesCheckInterval
	}
	return 0
}

// waitingForShards counts the requests that wait for a shard.
func (g *Group) waitingForShards() (n int) {
	for _, a := range g.moves.arrivals {
		n += len(g.lockTable.WaitersBlockedBy(&a.holder))
	}
	for _, p := range g.moves.paces {
		n += len(g.lockTable.WaitersBlockedBy(&p.holder))
	}
	return n
}

// Stage is the progress of an Activate entry. ActivateDecided may be reported before ActivateProposed.
type Stage byte

// The stages of Activate.
const (
	// ActivateBegins means that the entry is about to be proposed.
	ActivateBegins Stage = iota
	// ActivateProposed means that the entry has been proposed.
	ActivateProposed
	// ActivateDecided means that the entry was applied, or that its proposal has failed.
	ActivateDecided
)

// onActivation lets waiting writes be proposed right after Activate. If Activate fails, the state machine refuses them.
func (g *Group) onActivation(shard shardmap.ShardID, stage Stage) {
	if stage == ActivateBegins {
		g.arrivalOf(shard).isActivating = true
		return
	}
	// Do not use arrivalOf, which would recreate the arrival of a shard that is already served.
	for _, a := range g.moves.arrivals {
		if a.shard == shard {
			a.isActivating = a.isActivating && stage == ActivateProposed
			g.markReady(g.lockTable.SetReleasing(&a.holder, a.isActivating))
		}
	}
	if stage == ActivateProposed {
		g.checkMoves()
	}
}

// A shard cannot be handed off while transactions hold locks in it. So the hand-off first drains them, and new
// transactions wait for the hand-off, usually for milliseconds. If a transaction is stuck on an unresponsive group, the
// drain fails so that other transactions can proceed, and the move retries later.

// drainLockAgeMax is the age above which a lock counts as stuck, and makes a drain fail at once.
const drainLockAgeMax = time.Second

func (g *Group) drain(r *Request) {
	for _, txn := range g.holdingTxns() {
		isStuck := !txn.inDoubt.firstSeenAt.IsZero() && g.now.Time.Sub(txn.inDoubt.firstSeenAt) > drainLockAgeMax
		hasSpan := slices.ContainsFunc(txn.Spans, func(s locks.Span) bool { return s.Shard == r.Shard })
		if isStuck && (hasSpan || slices.ContainsFunc(txn.Keys, func(k locks.Key) bool { return k.Shard == r.Shard })) {
			g.fail(r, g.refusalFor(&txn.holder))
			return
		}
	}
	r.waiter = newWaiter(r, locks.Barrier)
	r.waiter.Spans = []locks.Span{{Shard: r.Shard}}
	g.enter(r)
}
