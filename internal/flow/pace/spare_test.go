package pace

import (
	"context"
	"math/rand/v2"
	"testing"
	"time"
)

// costOf returns the cost of a second of requests for which the given cores are kept.
func costOf(cores float64) time.Duration {
	return time.Duration(cores * float64(time.Second) / requestFactor)
}

func isNear(got, want Rate) bool { return got >= want*95/100 && got <= want*105/100 }

func TestTheProcessorFloorIsHalfOfWhatRequestsLeave(t *testing.T) {
	for name, test := range map[string]struct {
		machine  Machine
		requests float64
		peer     Signal
		want     Rate
	}{
		"few requests":           {machine: Machine{Cores: 4}, requests: 0.01, want: 2 * ratePerCore},
		"three of four cores":    {machine: Machine{Cores: 4}, requests: 3, want: ratePerCore / 2},
		"full load":              {machine: Machine{Cores: 4}, requests: 9},
		"a quota":                {machine: Machine{Cores: 0.5}, requests: 0.25, want: ratePerCore / 8},
		"a shared machine":       {machine: Machine{Cores: 4, Nodes: 3}, requests: 1, want: ratePerCore / 2},
		"an unknown machine":     {},
		"a busier peer":          {machine: Machine{Cores: 4}, requests: 1, peer: Signal{HasClients: true, Spare: 250}, want: ratePerCore / 2},
		"a calmer peer":          {machine: Machine{Cores: 4}, requests: 2, peer: Signal{HasClients: true, Spare: 1 << 31}, want: ratePerCore},
		"a peer without clients": {machine: Machine{Cores: 4}, peer: Signal{Limit: Floor}, want: 2 * ratePerCore},
		"a peer of 0.8.0":        {machine: Machine{Cores: 4}, peer: Signal{HasClients: true}},
	} {
		b, now := newBudget(), time.Unix(1000, 0)
		b.requests.measuredAt = now.Add(-time.Second)
		b.hear(now, 2, test.peer)
		if b.measureRequests(now, costOf(test.requests), test.machine); !isNear(b.controller.processorFloor, test.want) {
			t.Errorf("%s: the floor is %d MiB/s, want %d", name, b.controller.processorFloor>>20, test.want>>20)
		}
	}
}

// Other programs make all wake-ups late, at the node that runs the jobs and at its follower.
func TestOnlyRequestsAndSyncsCutTheRateBelowTheProcessorFloor(t *testing.T) {
	const spareDisk = 8 * Floor
	for name, test := range map[string]struct {
		// requests is the cores that requests take at the leader and at the follower.
		requests  [2]float64
		spareDisk Rate
		low, high Rate
	}{
		"few requests":              {[2]float64{0.01, 0}, ample, ratePerCore * 9 / 10, ratePerCore},
		"half of the cores":         {[2]float64{1, 0}, ample, ratePerCore * 45 / 100, ratePerCore * 51 / 100},
		"full load":                 {[2]float64{3, 0}, ample, Floor * 95 / 100, Floor * 105 / 100},
		"full load at the follower": {[2]float64{0, 3}, ample, Floor * 95 / 100, Floor * 105 / 100},
		"a scarce disk":             {[2]float64{0.01, 0}, spareDisk, spareDisk * 6 / 10, spareDisk * 13 / 10},
	} {
		for seed := range uint64(10) {
			m := &model{random: rand.New(rand.NewPCG(seed, 0)), now: time.Unix(1000, 0)}
			for i, requests := range test.requests {
				m.addMachine(1, test.spareDisk, 1).cores = 2
				m.nodes[i].hasClients, m.nodes[i].requestCost = requests > 0, costOf(requests)
			}
			m.addJobs(4, 0, 1)
			m.run(8 * time.Second)
			if got := m.run(8 * time.Second); got < test.low || got > test.high {
				t.Errorf("%s, seed %d: the rate is %d MiB/s, want %d to %d", name, seed, got>>20, test.low>>20, test.high>>20)
			}
			if got := m.nodes[0].controller.rate; got != Floor {
				t.Errorf("%s, seed %d: the rate that limits the number of moves is %d MiB/s", name, seed, got>>20)
			}
		}
	}
}

func TestTheProcessorFloorReturnsAfterSlowSyncs(t *testing.T) {
	c := controller{rate: Floor, processorFloor: ratePerCore, usualSync: time.Millisecond}
	run := func(steps int, syncTime time.Duration) {
		for range steps {
			c.step(sample{elapsed: stepInterval, hasClients: true, used: Floor, late: stepInterval, syncTime: syncTime})
		}
	}
	if run(5, time.Second); c.limit() != Floor {
		t.Errorf("after slow syncs the limit is %d MiB/s", c.limit()>>20)
	}
	if run(31, time.Millisecond); c.limit() != ratePerCore {
		t.Errorf("after quick syncs the limit is %d MiB/s", c.limit()>>20)
	}
}

func TestAPeakOfRequestsIsForgottenSlowly(t *testing.T) {
	withPacer(t, func(_ context.Context, t *testing.T, p *Pacer) {
		p.Machine = func() Machine { return Machine{Cores: 2} }
		for _, step := range []struct {
			lasts     time.Duration
			requests  float64
			wantLimit Rate
			wantSpare Spare
		}{
			{time.Second, 0, ratePerCore, allSpare},
			{time.Second, 50, startRate, 0},
			{requestsHalfLife, 0, ratePerCore / 2, allSpare / 2},
			{time.Minute, 0, ratePerCore, allSpare},
		} {
			time.Sleep(step.lasts)
			p.NoteRequest()
			p.NoteCost(costOf(step.requests))
			stats, signal := p.Stats(), p.SignalFor(2)
			if !isNear(stats.Limit, step.wantLimit) || stats.MovesLimit != startRate || !isNear(Rate(signal.Spare), Rate(step.wantSpare)) {
				t.Errorf("after %+v, the stats are %+v, and the signal is %+v", step, stats, signal)
			}
		}
	})
}

func TestANodeIsBusyOnceHalfOfTheProcessorFloorIsGone(t *testing.T) {
	for name, test := range map[string]struct {
		cores, requests float64
		syncTime        time.Duration
		want            bool
	}{
		"no clients":         {cores: 2, syncTime: time.Second},
		"a third is taken":   {cores: 3, requests: 1},
		"two thirds are":     {cores: 3, requests: 2, want: true},
		"slow syncs":         {cores: 2, requests: 0.01, syncTime: time.Second, want: true},
		"an unknown machine": {requests: 0.01, want: true},
	} {
		withPacer(t, func(ctx context.Context, t *testing.T, p *Pacer) {
			p.Machine = func() Machine { return Machine{Cores: test.cores} }
			p.NoteSync(time.Millisecond)
			for range 100 {
				_ = p.Spend(ctx, NotACopy, 1)
				if test.requests > 0 {
					p.NoteRequest()
					p.NoteCost(costOf(test.requests) / 100)
				}
				p.NoteSync(test.syncTime)
				time.Sleep(time.Second / 100)
			}
			if got := p.IsBusy(); got != test.want {
				t.Errorf("%s: got %t", name, got)
			}
		})
	}
}
