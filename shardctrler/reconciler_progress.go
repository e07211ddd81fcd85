package shardctrler

import (
	"context"
	"maps"
	"sync/atomic"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
)

const (
	// progressKept is how long a former leader reports its progress, so that the next one can continue from there.
	progressKept = 10 * time.Second
	// The time between two forecasts is forecastEvery plus forecastRest times the duration of the last forecast. In a
	// large cluster, a forecast takes seconds.
	forecastEvery   = 5 * time.Second
	forecastRest    = 20
	forecastTimeout = 20 * time.Second
	// forecastKept is how long the copies of a forecast still count while no copy is running. It is longer than the
	// planner's pauses.
	forecastKept = 45 * time.Second
)

// publishedProgress is what this node last measured as the leader of the config group.
type publishedProgress struct {
	last *flotillav1.CopyProgress
	at   time.Time
	term raft.Term
}

// progressWatch measures the progress of copies during one term. The planner orders only a few copies at a time, so a
// dry run of the planner forecasts the rest. The result is only displayed, and no decision depends on it.
type progressWatch struct {
	// busy works as a lock: only the goroutine that has set it may use the other fields.
	busy  atomic.Bool
	meter copyMeter
	// sizes has the last reported size of each group. It is nil before the first measurement.
	sizes    map[raft.GroupID]*flotillav1.GroupSize
	forecast topology.Foresight
	// forecastDue is when to make the next forecast.
	forecastDue time.Time
	// lastRunning is when a copy was last seen to run.
	lastRunning time.Time
}

// measureProgress publishes the progress. It does nothing while an earlier call makes a forecast.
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
	running := len(copies.open) > 0 || len(s.MovesUnderWay()) > 0
	if running {
		w.lastRunning = now
	}
	if now.Sub(w.lastRunning) < forecastKept && len(s.Doubts) == 0 {
		if !now.Before(w.forecastDue) {
			w.foresee(ctx, s, l.c.observeReports(s, reports))
		}
		copies.addForecast(w.forecast)
	}
	if len(copies.open) == 0 && !running {
		w.lastRunning = time.Time{}
		w.forecast = topology.Foresight{}
	}
	p := w.meter.update(now, copies.open, copies.arrived, copies.work)
	p.Paused = !running
	l.c.setProgress(l.term, p)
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

// inherit continues from the progress of the former leader, if that still reports it.
func (w *progressWatch) inherit(now time.Time, copies copySet, reports []*flotillav1.NodeReport) {
	for _, r := range reports {
		if done := int64(r.Progress.GetDoneBytes()); done > w.meter.doneBytes {
			w.meter = copyMeter{}
			w.meter.addReceived(now, maps.Clone(copies.open)) // The inherited count includes these bytes.
			w.meter.doneBytes = done
			w.lastRunning = now
		}
	}
}

// foresee makes a new forecast. If that fails, only the running copies count.
func (w *progressWatch) foresee(ctx context.Context, s *topology.State, observed topology.Observed) {
	ctx, cancel := context.WithTimeout(ctx, forecastTimeout)
	defer cancel()
	began := time.Now()
	foresight, _ := Foresee(ctx, s, observed, topology.WhatIf{})
	w.forecast = topology.Foresight{Shards: foresight.Shards, Replicas: foresight.Replicas}
	w.forecastDue = began.Add(forecastEvery + forecastRest*time.Since(began))
}

func (c *Controller) setProgress(term raft.Term, p *flotillav1.CopyProgress) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.progress = publishedProgress{last: p, at: time.Now(), term: term}
}
