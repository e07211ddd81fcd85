package shardctrler

import (
	"context"
	"sync"
	"time"

	"github.com/flotilla-kv/flotilla/shardctrler/internal/planner"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
)

const (
	// A forecast stays current for forecastEvery if the state does not change.
	forecastEvery = 5 * time.Second
	// No forecast begins within forecastPauseFactor times the duration of the last one. In a large cluster, a forecast
	// takes seconds.
	forecastPauseFactor = 20
	forecastTimeout     = 20 * time.Second
)

// forecaster predicts the shard moves and new replicas (copies) that the planner will order, during one Raft term. It makes
// one forecast at a time, and all callers share it. The result is only displayed, and no decision depends on it.
type forecaster struct {
	// requests carries the inputs of the next forecast to the method run.
	requests chan forecastRequest

	// mu guards the fields below.
	mu sync.Mutex
	// last was made from the state basis, at beganAt, and that took the given time. It is empty if it has failed.
	last    planner.Forecast
	basis   *topology.State
	beganAt time.Time
	took    time.Duration
	// done is closed when the requested forecast is complete. It is nil if none is requested.
	done chan struct{}
}

type forecastRequest struct {
	state    *topology.State
	observed topology.Observed
}

func newForecaster() *forecaster { return &forecaster{requests: make(chan forecastRequest, 1)} }

// run makes the requested forecasts until ctx ends.
func (f *forecaster) run(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case r := <-f.requests:
			f.compute(ctx, r)
		}
	}
}

func (f *forecaster) compute(ctx context.Context, r forecastRequest) {
	ctx, cancel := context.WithTimeout(ctx, forecastTimeout)
	defer cancel()
	began := time.Now()
	// After a failure, only the copies in the queue are shown.
	forecast, _ := planner.Predict(ctx.Err, r.state, r.observed, planner.WhatIf{})
	f.mu.Lock()
	defer f.mu.Unlock()
	f.last = planner.Forecast{Shards: forecast.Shards, Replicas: forecast.Replicas}
	f.basis, f.beganAt, f.took = r.state, began, time.Since(began)
	close(f.done)
	f.done = nil
}

// get returns the last forecast. If a new one is due, it first waits for that until ctx ends. isPending is true if the
// new one is not complete by then.
func (f *forecaster) get(ctx context.Context, s *topology.State, observed topology.Observed) (forecast planner.Forecast, isPending bool) {
	if done := f.requestIfDue(forecastRequest{s, observed}); done != nil {
		select {
		case <-done:
		case <-ctx.Done():
			isPending = true
		}
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.last, isPending
}

// requestIfDue returns the channel that is closed at the end of the requested forecast, or nil if none is due.
func (f *forecaster) requestIfDue(r forecastRequest) <-chan struct{} {
	f.mu.Lock()
	defer f.mu.Unlock()
	pause := forecastPauseFactor * f.took
	if r.state == f.basis {
		pause += forecastEvery
	}
	if f.done == nil && time.Since(f.beganAt) >= pause {
		f.done = make(chan struct{})
		// The channel has room, because the last request was taken before its field done was cleared.
		f.requests <- r
	}
	return f.done
}
