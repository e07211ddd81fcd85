package leader

import (
	"fmt"
	"slices"
	"time"

	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
)

// A move converges only if the target copies changes faster than clients make them. If the target makes progress but
// falls behind, the source throttles the shard's requests to half of the target's rate. Throttling ends if the target
// stops pulling pages.
//
// On long links the target keeps a queue of pages. It pulls faster than it applies while that queue fills, and not at all
// while the queue drains before a hand-off.

// Parameters of throttling.
const (
	// throttleAfter is how long the target must be behind before throttling starts.
	throttleAfter = 300 * time.Millisecond
	// rateWindow is how often the target's rate is measured.
	rateWindow = 200 * time.Millisecond
	// requestIntervalMax is the longest interval between two requests. A slow target may need that long for a 4 MiB
	// value.
	requestIntervalMax = 2 * time.Second
	// requestIntervalMin is the interval below which throttling is switched off.
	requestIntervalMin = 20 * time.Microsecond
	// paceIdleMin is the minimum time without a pull after which throttling ends; see pace.isStale.
	paceIdleMin = time.Second
	// queueTimeMax is how long a target may need for its queue, unless single pages are that slow. It asks for what its
	// log applies in up to a second, and holds two and a half times that.
	queueTimeMax = 4 * time.Second
	// paceGapMax caps the measured time between two pulls.
	paceGapMax = 30 * time.Second
	// paceWaitMax is the longest delay of a request. A request that would wait longer is refused.
	paceWaitMax = 500 * time.Millisecond
	// releaseCheckInterval is how often throttled requests are checked for release.
	releaseCheckInterval = 2 * time.Millisecond
	// pacePagesMin is how many pages the target must pull without catching up before throttling starts.
	pacePagesMin = 8
	// changesPerRequest is how many changes the target must copy for each admitted request. A request makes two: it
	// changes a key and a recorded answer. That is doubled, so that the target catches up.
	changesPerRequest = 2 * 2
)

// pace throttles the requests for one shard. The requests wait for the embedded holder as they would for a lock.
type pace struct {
	holder
	shard shardmap.ShardID
	move  machine.MigrationID
	// behindSince is when the target fell behind. It is zero if the target has caught up.
	behindSince time.Time
	// pages counts the pages that the target has copied since behindSince.
	pages int
	// windowStart is when the current measurement of the target's rate began.
	windowStart time.Time
	// copiedChanges counts the changes that the target has copied since windowStart.
	copiedChanges int
	// lastPull is when the target last pulled a page.
	lastPull time.Time
	// pullGap is the time between the last two pulls, or the longest such time since the target last had no queue.
	pullGap time.Duration
	// hasQueue is true if the last pull left the target with more than one page to apply.
	hasQueue bool
	// interval is the enforced time between two requests, or 0 if they are not throttled.
	interval time.Duration
	// lastRelease is the release time of the most recently delayed request.
	lastRelease time.Time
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

// IsThrottling reports whether any shard is throttled. If so, all requests must go through Step.
func (g *Group) IsThrottling() bool {
	return slices.ContainsFunc(g.moves.paces, func(p *pace) bool { return p.interval > 0 || p.IsWaitedFor() })
}

func (g *Group) onCopied(in PageCopied) {
	p := g.paceOf(in.Shard)
	if p == nil {
		p = &pace{shard: in.Shard}
		p.Owner.refusalText = fmt.Sprintf("shard %d is moving, and other requests for it come first", in.Shard)
		g.moves.paces = append(g.moves.paces, p)
	}
	if p.move != in.Move {
		p.move = in.Move
		p.behindSince = time.Time{}
		p.interval = 0
	}
	p.measure(g.now.Time, in)
	// The periodic checks are also needed to end throttling.
	g.out.CheckMoves = g.out.CheckMoves || g.IsThrottling()
}

// measure counts the pages that the target has pulled.
func (p *pace) measure(now time.Time, in PageCopied) {
	p.hasQueue = in.IsAhead || in.FurtherPages > 0
	if !p.hasQueue {
		p.pullGap = 0
	}
	if !p.lastPull.IsZero() {
		p.pullGap = max(p.pullGap, min(now.Sub(p.lastPull), paceGapMax))
	}
	p.lastPull = now
	// The hand-off needs all that the target has not applied to fit into one page. Until then, the target is behind.
	if in.CaughtUp && !p.hasQueue {
		p.behindSince = time.Time{}
		p.interval /= 2
		if p.interval < requestIntervalMin {
			p.interval = 0
		}
		return
	}
	if p.behindSince.IsZero() {
		p.behindSince = now
		p.pages = 0
		p.windowStart = now
		p.copiedChanges = 0
	}
	p.pages += 1 + in.FurtherPages
	p.copiedChanges += in.Touches
	if p.pages >= pacePagesMin && now.Sub(p.behindSince) >= throttleAfter && now.Sub(p.windowStart) >= rateWindow {
		p.followRate(now)
	}
}

// followRate sets the interval from the target's rate since windowStart.
func (p *pace) followRate(now time.Time) {
	elapsed, previous := now.Sub(p.windowStart), p.interval
	p.interval = min(elapsed*changesPerRequest/time.Duration(max(1, p.copiedChanges)), requestIntervalMax)
	switch {
	case !p.hasQueue:
		p.windowStart = now
		p.copiedChanges = 0
	case elapsed < 2*queueTimeMax:
		// Many of the changes may still be in the queue, so the target seems faster than it is.
		p.interval = max(p.interval, previous)
	default:
		// A new measurement might cover only the time in which the queue drains. So half of this one is kept.
		p.windowStart = now.Add(-elapsed / 2)
		p.copiedChanges /= 2
	}
}

// isStale reports whether the target has stopped pulling. The timeout adapts to slow links, on which a page can take
// longer than paceIdleMin.
func (p *pace) isStale(now time.Time) bool {
	idleMin := paceIdleMin
	if p.hasQueue {
		idleMin = queueTimeMax
	}
	return now.Sub(p.lastPull) > max(idleMin, 2*p.pullGap)
}

// mustThrottle reports whether a request for the shard has to wait now.
func (p *pace) mustThrottle(now time.Time) bool {
	if p.isStale(now) {
		p.interval = 0
	}
	return p.interval > 0 || p.IsWaitedFor()
}

// nextStart returns the release time for a new request. Requests stay in order.
func (p *pace) nextStart(now time.Time) time.Time {
	if next := p.lastRelease.Add(p.interval); next.After(now) {
		return next
	}
	return now
}

// isOver reports whether the pace can be dropped, because the target has stopped pulling and no request waits.
func (p *pace) isOver(now time.Time) bool {
	isBehind := !p.behindSince.IsZero() && now.Sub(p.lastPull) <= paceGapMax
	return !p.mustThrottle(now) && !isBehind && p.isStale(now)
}
