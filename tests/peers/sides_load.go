package main

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"
)

// sideLoad is the load of one side, and the servers that carry it.
type sideLoad struct {
	senders []sender
	servers servers
}

// reading holds the counters of one side at one moment.
type reading struct {
	usage
	takenAt  time.Time
	requests int64
	timeouts int64
}

// cost is what one side has used in one round.
type cost struct {
	cpuMicrosPerRequest float64
	callsPerRequest     float64
	requestsPerSecond   float64
	// memoryMB is the sum of the servers' peaks.
	memoryMB float64
	// timeouts counts the calls that have timed out. They are not among the requests.
	timeouts int64
}

// costBetween returns the cost of the requests between two readings.
func costBetween(before, after reading) (cost, error) {
	requests := float64(after.requests - before.requests)
	if requests == 0 {
		return cost{}, errors.New("a side has completed no request in a round")
	}
	return cost{
		cpuMicrosPerRequest: float64((after.serverCPU - before.serverCPU).Microseconds()) / requests,
		callsPerRequest:     float64(after.readsAndWrites-before.readsAndWrites) / requests,
		requestsPerSecond:   requests / after.takenAt.Sub(before.takenAt).Seconds(),
		memoryMB:            float64(after.peakBytes) / 1e6,
		timeouts:            after.timeouts - before.timeouts,
	}, nil
}

// runningLoad is the load of both sides while it runs.
type runningLoad struct {
	sides [2]sideLoad
	// completed counts the successful requests of each side.
	completed [2]atomic.Int64
	// timedOut counts the calls of each side that have timed out.
	timedOut [2]atomic.Int64
	// isEnding tells the callers to send nothing more. Their requests are not canceled, so that the servers have no
	// work left when the next row begins.
	isEnding atomic.Bool
	// starting counts the callers that still wait for their first response.
	starting sync.WaitGroup
}

// measureTogether runs the loads of two sides at the same time, and returns their costs in each round. It calls the
// function alongside when the first round begins, and keeps up the load until that has returned. The first error of a
// request ends the measurement, unless it is a timeoutsError.
func measureTogether(ctx context.Context, o sideOptions, sides [2]sideLoad, alongside func(context.Context) error) ([][2]cost, error) {
	ctx, fail := context.WithCancelCause(ctx)
	defer fail(nil)
	l := &runningLoad{sides: sides}
	var callers sync.WaitGroup
	for side, load := range sides {
		l.starting.Add(len(load.senders))
		for _, send := range load.senders {
			callers.Go(func() {
				if err := l.call(ctx, side, send); err != nil {
					fail(fmt.Errorf("a request of side %d has failed: %w", side+1, err))
				}
			})
		}
	}
	l.starting.Wait()
	pause(ctx, o.warmUp)
	var rounds [][2]cost
	err := inParallel(2, func(i int) (err error) {
		if i == 0 {
			return alongside(ctx)
		}
		rounds, err = l.measureRounds(ctx, o)
		return err
	})
	l.isEnding.Store(true)
	callers.Wait()
	if ctx.Err() != nil {
		return nil, context.Cause(ctx)
	}
	return rounds, err
}

// call is the loop of one caller.
func (l *runningLoad) call(ctx context.Context, side int, send sender) error {
	markStarted := sync.OnceFunc(l.starting.Done)
	defer markStarted()
	for !l.isEnding.Load() && ctx.Err() == nil {
		requests, err := send(ctx)
		if timeouts, ok := errors.AsType[timeoutsError](err); ok {
			l.timedOut[side].Add(int64(timeouts))
		} else if err != nil {
			return err
		}
		l.completed[side].Add(int64(requests))
		markStarted()
	}
	return nil
}

func (l *runningLoad) measureRounds(ctx context.Context, o sideOptions) ([][2]cost, error) {
	before, err := l.sample()
	if err != nil {
		return nil, err
	}
	rounds := make([][2]cost, o.rounds)
	for i := range rounds {
		pause(ctx, o.duration)
		after, err := l.sample()
		if err != nil {
			return nil, err
		}
		for side := range after {
			if rounds[i][side], err = costBetween(before[side], after[side]); err != nil {
				return nil, err
			}
		}
		before = after
	}
	return rounds, nil
}

func (l *runningLoad) sample() (readings [2]reading, _ error) {
	for side, load := range l.sides {
		// Requests complete while the servers' counters are read, so the mean of two counts fits those best.
		first := l.completed[side].Load()
		used, err := load.servers.sampleUsage()
		if err != nil {
			return readings, err
		}
		readings[side] = reading{usage: used, takenAt: time.Now(), requests: (first + l.completed[side].Load()) / 2,
			timeouts: l.timedOut[side].Load()}
	}
	return readings, nil
}

// pause waits for the given time, or until ctx ends.
func pause(ctx context.Context, d time.Duration) {
	select {
	case <-time.After(d):
	case <-ctx.Done():
	}
}
