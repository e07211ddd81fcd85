package pace

import (
	"context"
	"math"
	"sync"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/testkit/bubble"
)

func withPacer(t *testing.T, test func(context.Context, *testing.T, *Pacer)) {
	bubble.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		var running sync.WaitGroup
		defer running.Wait()
		defer cancel()
		p := New()
		running.Go(func() { p.Run(ctx) })
		test(ctx, t, p)
	})
}

// timeOfScan reads some MiB, and calls onRecord for each record.
func timeOfScan(s *Scan, megabytes int, onRecord func()) time.Duration {
	began := time.Now()
	for range megabytes * 16 {
		onRecord()
		s.Read(64<<10 - recordCost)
	}
	return time.Since(began)
}

func TestBriefWaitsDoNotCountAsSlowed(t *testing.T) {
	withPacer(t, func(ctx context.Context, t *testing.T, p *Pacer) {
		for range 100 {
			timeOfScan(p.NewScan(ctx, NotACopy), 2, p.NoteRequest)
			if s := p.Stats(); s.IsSlowed {
				t.Fatalf("the stats are %+v", s)
			}
			time.Sleep(time.Second)
		}
		if waited := p.Stats().Waited; waited < slowedWait {
			t.Errorf("the scans have waited for only %v in all", waited)
		}
	})
}

func TestAScanPausesOnlyForClients(t *testing.T) {
	withPacer(t, func(ctx context.Context, t *testing.T, p *Pacer) {
		if took := timeOfScan(p.NewScan(ctx, NotACopy), 64, func() {}); took != 0 || p.Stats().IsSlowed {
			t.Errorf("without clients the scan takes %v", took)
		}
		took := timeOfScan(p.NewScan(ctx, NotACopy), 64, p.NoteRequest)
		if s := p.Stats(); took < time.Second/4 || took > time.Second/2 || !s.IsSlowed || s.Waited != took {
			t.Errorf("with clients the scan takes %v, and the stats are %+v", took, s)
		}
		urgent := p.NewScan(ctx, NotACopy)
		urgent.IsUrgent = func() bool { return true }
		if took := timeOfScan(urgent, 64, p.NoteRequest); took != 0 {
			t.Errorf("an urgent scan takes %v", took)
		}
	})
}

func TestSlowSyncsBringTheRateToTheFloor(t *testing.T) {
	withPacer(t, func(ctx context.Context, t *testing.T, p *Pacer) {
		p.NoteSync(time.Millisecond)
		_ = p.Spend(ctx, NotACopy, 1)
		timeOfScan(p.NewScan(ctx, NotACopy), 48, func() {
			p.NoteRequest()
			p.NoteSync(time.Second)
		})
		if got := p.Limit(NotACopy); got != Floor {
			t.Errorf("the limit is %d, want %d", got, Floor)
		}
	})
}

func TestThePacerRestsWithoutWork(t *testing.T) {
	withPacer(t, func(ctx context.Context, t *testing.T, p *Pacer) {
		isActive := func() bool {
			p.lock()
			defer p.mu.Unlock()
			return p.isActive
		}
		p.NoteRequest()
		p.Hear(2, Signal{HasClients: true, Limit: Floor})
		if isActive() {
			t.Error("clients alone start the timer")
		}
		if p.Hear(2, Signal{Load: Floor}); !isActive() {
			t.Error("the work of a peer does not start the timer")
		}
		_ = p.Spend(ctx, NotACopy, 1<<30, 2)
		if time.Sleep(5 * time.Second); isActive() {
			t.Error("the timer still runs after the work")
		}
	})
}

func TestNoPeerStopsTheWork(t *testing.T) {
	withPacer(t, func(ctx context.Context, t *testing.T, p *Pacer) {
		for _, limit := range []Rate{1, -1, math.MinInt64, math.MaxInt64} {
			began := time.Now()
			for range 3 {
				p.Hear(2, Signal{HasClients: true, Load: limit, Limit: limit})
				_ = p.Spend(ctx, NotACopy, 1<<40, 2)
			}
			if took := time.Since(began); took > 3*waitMax {
				t.Errorf("with the limit %d, three steps take %v", limit, took)
			}
		}
		p.Hear(2, Signal{Limit: 1})
		if time.Sleep(2 * signalLife); p.Limit(NotACopy, 2) != 0 {
			t.Error("a silent peer still has a limit")
		}
	})
}
