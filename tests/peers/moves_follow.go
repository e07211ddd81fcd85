package main

import (
	"context"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/flotilla-kv/flotilla/tests/internal/processes"
)

// period is the time from begin up to end.
type period struct{ begin, end time.Time }

// periods are in ascending order, and do not overlap.
type periods []period

func (all periods) total() (sum time.Duration) {
	for _, p := range all {
		sum += p.end.Sub(p.begin)
	}
	return sum
}

func (all periods) contain(t time.Time) bool {
	i, _ := slices.BinarySearchFunc(all, t, func(p period, t time.Time) int {
		if p.end.After(t) {
			return 1
		}
		return -1
	})
	return i < len(all) && !t.Before(all[i].begin)
}

// moveSample is what a system was doing at one time, and what it had used until then.
type moveSample struct {
	at    time.Time
	stage string
	cpu   time.Duration
	// bytesWritten counts the bytes that the servers have written to files and sockets.
	bytesWritten int64
}

// moveWork is what a system has used while it had something to copy. It leaves out the time for which the planner waits
// before it begins, which does not depend on the amount of data.
type moveWork struct {
	periods      periods
	cpu          time.Duration
	bytesWritten int64
	// stages lists the stages in the order of their first appearance.
	stages     []string
	stageTimes map[string]time.Duration
	// elapsed is the whole time since the order, with the planner's waits. copied is as in moveState.
	elapsed time.Duration
	copied  float64
}

// add counts the time between two samples, unless the system had nothing to copy at either of them.
func (w *moveWork) add(from, to moveSample) {
	stage := from.stage
	if stage == "" {
		stage = to.stage
	}
	if stage == "" {
		return
	}
	w.periods = append(w.periods, period{from.at, to.at})
	w.cpu += to.cpu - from.cpu
	w.bytesWritten += to.bytesWritten - from.bytesWritten
	if w.stageTimes == nil {
		w.stageTimes = make(map[string]time.Duration)
	}
	if !slices.Contains(w.stages, stage) {
		w.stages = append(w.stages, stage)
	}
	w.stageTimes[stage] += to.at.Sub(from.at)
}

func (w *moveWork) stagesText() string {
	var texts []string
	for _, stage := range w.stages {
		texts = append(texts, fmt.Sprintf("%s %.1f s", stage, w.stageTimes[stage].Seconds()))
	}
	return strings.Join(texts, ", ")
}

// follow samples a system until its move is done. It also returns the part of the work until moveState.isPlaced.
func follow(ctx context.Context, m mover) (untilPlaced, work moveWork, _ error) {
	// The pause between samples grows with the time, so that they cost little and are still exact to a few percent.
	const pauseMin, pauseMax, pauseDivisor = 20 * time.Millisecond, 200 * time.Millisecond, 40
	previous, err := sampleMove(m.processes(), "" /* stage */)
	if err != nil {
		return untilPlaced, work, err
	}
	began, reports := previous.at, time.Tick(20*time.Second)
	for {
		state, err := m.poll(ctx)
		if err != nil {
			return untilPlaced, work, err
		}
		select {
		case <-reports:
			fmt.Fprintf(os.Stderr, "so far: %s; %s\n", m.summary(), work.stagesText())
		default:
		}
		sample, err := sampleMove(m.processes(), state.stage)
		if err != nil {
			return untilPlaced, work, err
		}
		work.add(previous, sample)
		previous = sample
		work.elapsed, work.copied = sample.at.Sub(began), state.copied
		if untilPlaced.elapsed == 0 && (state.isPlaced || state.isDone) {
			untilPlaced = work
			untilPlaced.stageTimes = maps.Clone(work.stageTimes)
		}
		if state.isDone {
			return untilPlaced, work, nil
		}
		if err := sleep(ctx, min(max(work.periods.total()/pauseDivisor, pauseMin), pauseMax)); err != nil {
			return untilPlaced, work, fmt.Errorf("the move has not ended (%s): %w", work.stagesText(), err)
		}
	}
}

func sampleMove(all servers, stage string) (moveSample, error) {
	s := moveSample{at: time.Now(), stage: stage}
	for _, server := range all {
		cpu, err := cpuOfServer(server)
		if err != nil {
			return s, err
		}
		bytesWritten, err := sumIOCounters(server, "wchar")
		if err != nil {
			return s, err
		}
		s.cpu += cpu
		s.bytesWritten += bytesWritten
	}
	return s, nil
}

// sleep waits for the duration, or returns an error when ctx ends.
func sleep(ctx context.Context, duration time.Duration) error {
	select {
	case <-time.After(duration):
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// startProfiles records CPU profiles of all nodes until stop is called. A node must be told the duration of a profile in
// advance, so it records several pieces. "go tool pprof" merges the files that it is given.
func startProfiles(ctx context.Context, nodes *processes.Cluster, dir, name string) (stop func() error) {
	const pieceSeconds = 3
	var isStopped atomic.Bool
	var recording sync.WaitGroup
	var err error
	recording.Go(func() {
		if err = os.MkdirAll(dir, 0o755); err != nil {
			return
		}
		err = inParallel(len(nodes.Nodes), func(i int) error {
			for piece := 0; !isStopped.Load(); piece++ {
				path := filepath.Join(dir, fmt.Sprintf("%s-%s-%03d.pprof", name, nodes.Nodes[i].Name, piece))
				if err := saveProfile(ctx, nodes.HTTP(i), pieceSeconds, path); err != nil {
					return err
				}
			}
			return nil
		})
	})
	return func() error {
		isStopped.Store(true)
		recording.Wait()
		return err
	}
}
