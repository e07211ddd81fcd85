package shardctrler

import (
	"context"
	"maps"
	"slices"
	"sync/atomic"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/planner"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
)

const (
	// progressRetention is how long a former leader reports its progress, so that the next leader can continue from
	// there.
	progressRetention = 10 * time.Second
	// forecastRetention is how long forecast copies still count as remaining work while no copy is running. It is
	// longer than the planner's pauses between copies.
	forecastRetention = 45 * time.Second
)

// publishedProgress is what this node last measured as the leader of the config group.
type publishedProgress struct {
	last       *flotillav1.CopyProgress
	measuredAt time.Time
	term       raft.Term
}

// progressWatch measures the progress of copies (transfers of shards and replicas) while this node leads the config group.
// The planner orders only a few copies at a time, so a dry run of the planner forecasts the rest. The result is only
// displayed, and no decision depends on it.
type progressWatch struct {
	// busy works as a lock: only the goroutine that has set it may use the other fields.
	busy  atomic.Bool
	meter copyMeter
	// sizes has the last reported size of each group. It is nil before the first measurement.
	sizes    map[raft.GroupID]*flotillav1.GroupSize
	forecast planner.Forecast
	// forecastDue is when to ask for the next forecast.
	forecastDue time.Time
	// lastRunning is when a copy was last seen to run.
	lastRunning time.Time
}

// measureProgress measures the progress of copies and publishes it. It does nothing while an earlier call is still
// running, which can take seconds if that call makes a forecast.
func (l *reconcilerLoop) measureProgress(ctx context.Context, reports []*flotillav1.NodeReport) {
	w := &l.progress
	if ctx.Err() != nil || !w.busy.CompareAndSwap(false, true) {
		return
	}
	defer w.busy.Store(false)
	now, s, isFirst := time.Now(), l.machine.State(), w.sizes == nil
	w.recordSizes(s, reports)
	copies := runningCopies(s, w.sizes, reports)
	if isFirst {
		w.inherit(now, copies, reports)
	}
	isRunning := len(copies.openCopies) > 0 || len(s.MovesUnderWay()) > 0
	if isRunning {
		w.lastRunning = now
	}
	if now.Sub(w.lastRunning) < forecastRetention && len(s.Doubts) == 0 {
		if !now.Before(w.forecastDue) {
			w.forecast, _ = l.forecasts.get(ctx, s, l.c.observeReports(s, reports))
			w.forecastDue = now.Add(forecastEvery)
		}
		copies.addForecast(w.forecast)
	}
	if len(copies.openCopies) == 0 && !isRunning {
		w.lastRunning = time.Time{}
		w.forecast = planner.Forecast{}
	}
	isHeld := isEverythingHeld(s)
	if isHeld {
		w.meter.grewAt, w.meter.advancedAt = now, now // Held copies are not stalled.
	}
	p := w.meter.update(now, copies.openCopies, copies.hasArrived, copies.work)
	if len(copies.openCopies) > 0 {
		p.ShardsLeft += copies.verifying // The queue counts them too.
	}
	p.Paused = !isRunning || isHeld
	if !p.Paused {
		p.SlowedNodes = nodesWhere(reports, (*flotillav1.NodeReport).GetBackgroundSlowed)
		p.RateLimitedNodes = nodesWhere(reports, (*flotillav1.NodeReport).GetRateLimited)
	}
	l.c.setProgress(l.term, p)
}

// nodesWhere returns the sorted IDs of the nodes whose reports meet a condition.
func nodesWhere(reports []*flotillav1.NodeReport, condition func(*flotillav1.NodeReport) bool) (nodes []uint64) {
	for _, r := range reports {
		if condition(r) {
			nodes = append(nodes, r.NodeId)
		}
	}
	slices.Sort(nodes)
	return nodes
}

func (w *progressWatch) recordSizes(s *topology.State, reports []*flotillav1.NodeReport) {
	if w.sizes == nil || len(w.sizes) > 2*len(s.Groups) {
		w.sizes = make(map[raft.GroupID]*flotillav1.GroupSize)
	}
	for _, r := range reports {
		for _, g := range r.Groups {
			if g.Size != nil {
				w.sizes[raft.GroupID(g.Id)] = g.Size
			}
		}
	}
}

// inherit continues from the progress of the former leader, if that node still includes its progress in its report.
func (w *progressWatch) inherit(now time.Time, copies copySet, reports []*flotillav1.NodeReport) {
	for _, r := range reports {
		if doneBytes := int64(r.Progress.GetDoneBytes()); doneBytes > w.meter.doneBytes {
			w.meter = copyMeter{}
			w.meter.addReceived(now, maps.Clone(copies.openCopies)) // The inherited count includes these bytes.
			w.meter.doneBytes = doneBytes
			w.lastRunning = now
		}
	}
}

func (c *Controller) setProgress(term raft.Term, p *flotillav1.CopyProgress) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.progress = publishedProgress{last: p, measuredAt: time.Now(), term: term}
}
