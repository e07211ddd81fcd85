package leader

import (
	"fmt"
	"slices"
	"time"

	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
)

// A move converges if the target copies changes faster than clients make them. If the target makes progress but falls
// behind, the source slows the shard's requests down to half the target's pace. If the target asks for nothing, no
// request waits for it.

// Limits of slowing requests down.
const (
	paceAfter   = 300 * time.Millisecond // how long the target must have fallen behind
	paceEvery   = 200 * time.Millisecond // how often the target's pace is measured
	paceMax     = 2 * time.Second        // between two requests: a slow target may need that for a value of 4 MiB
	paceMin     = 20 * time.Microsecond  // shorter waits are left out
	paceForgets = time.Second            // after the target's last question, at least; see pace.isStale
	paceKept    = 30 * time.Second       // the longest time between two questions that is measured
	paceAhead   = 500 * time.Millisecond // how long a request may wait; beyond this it is refused
	paceRelease = 2 * time.Millisecond
	paceAtLeast = 8 // pages that the target must be behind
	// paceTouches is 2 for the key and the answer that a request may touch, times 2 so that the target catches up.
	paceTouches = 2 * 2
)

// pace is how the requests for a shard are slowed down. They wait for it as for a lock.
type pace struct {
	holder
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
func (g *Group) paceOf(shard shardmap.ShardID) *pace {
	for _, p := range g.moves.paces {
		if p.shard == shard {
			return p
		}
	}
	return nil
}

// Slows reports whether the requests for some shard are slowed down. Then none may bypass the group.
func (g *Group) Slows() bool {
	return slices.ContainsFunc(g.moves.paces, func(p *pace) bool { return p.interval > 0 || p.IsWaitedFor() })
}

func (g *Group) copied(in Copied) {
	p := g.paceOf(in.Shard)
	if p == nil {
		p = &pace{shard: in.Shard}
		p.Owner.other = fmt.Sprintf("shard %d is moving, and other requests for it come first", in.Shard)
		g.moves.paces = append(g.moves.paces, p)
	}
	if p.move != in.Move {
		p.move, p.behind, p.interval = in.Move, time.Time{}, 0
	}
	p.measure(g.now.Time, in.Touches, in.CaughtUp)
	g.out.CheckMoves = g.out.CheckMoves || g.Slows() // checks also end the slowing down
}

// measure counts a page that the target has copied.
func (p *pace) measure(now time.Time, touches int, caughtUp bool) {
	if !p.asked.IsZero() {
		p.gap = min(now.Sub(p.asked), paceKept)
	}
	p.asked = now
	if caughtUp {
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

// isStale reports whether the target has stopped asking. On a slow link a page takes longer than paceForgets.
func (p *pace) isStale(now time.Time) bool { return now.Sub(p.asked) > max(paceForgets, 2*p.gap) }

// slows reports whether a request has to wait.
func (p *pace) slows(now time.Time) bool {
	if p.isStale(now) {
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

// isOver reports whether the target does not ask any more, and no request waits.
func (p *pace) isOver(now time.Time) bool {
	behind := !p.behind.IsZero() && now.Sub(p.asked) <= paceKept
	return !p.slows(now) && !behind && p.isStale(now)
}
