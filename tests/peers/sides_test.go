package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

// fakeSide returns a side without servers. Each of its callers completes some requests in each period.
func fakeSide(callers, requests int, period time.Duration) sideLoad {
	send := func(context.Context) (int, error) {
		time.Sleep(period)
		return requests, nil
	}
	return sideLoad{senders: slices.Repeat([]sender{send}, callers)}
}

// fakeOptions has a warm-up after which no reading coincides with a response.
var fakeOptions = sideOptions{warmUp: time.Second + time.Millisecond, duration: 2 * time.Second, rounds: 3}

func nothingAlongside(context.Context) error { return nil }

func TestBothSidesAreMeasuredAtTheSameTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		began := time.Now()
		sides := [2]sideLoad{fakeSide(4, 1, 10*time.Millisecond), fakeSide(2, 16, 100*time.Millisecond)}
		rounds, err := measureTogether(t.Context(), fakeOptions, sides, nothingAlongside)
		want := slices.Repeat([][2]cost{{{requestsPerSecond: 400}, {requestsPerSecond: 320}}}, 3)
		if err != nil || !slices.Equal(rounds, want) {
			t.Errorf("got %+v and error %v, want %+v", rounds, err, want)
		}
		if took := time.Since(began); took != 7200*time.Millisecond {
			t.Errorf("took %v, want the first responses, the warm-up, three rounds, and the last responses", took)
		}
	})
}

func TestOneFailedRequestFailsTheRow(t *testing.T) {
	// The first request, one in a round, and one that is in progress when the last round ends.
	for _, failing := range []int64{1, 300, 702} {
		synctest.Test(t, func(t *testing.T) {
			refused := errors.New("refused")
			var count atomic.Int64
			sides := [2]sideLoad{fakeSide(1, 1, 10*time.Millisecond), {senders: []sender{func(context.Context) (int, error) {
				time.Sleep(10 * time.Millisecond)
				if count.Add(1) == failing {
					return 1, refused
				}
				return 1, nil
			}}}}
			if rounds, err := measureTogether(t.Context(), fakeOptions, sides, nothingAlongside); !errors.Is(err, refused) {
				t.Errorf("request %d fails: got %+v and error %v", failing, rounds, err)
			}
		})
	}
}

func TestTimeoutsAreCountedAndDoNotFailTheRow(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		sides := [2]sideLoad{{senders: []sender{func(context.Context) (int, error) {
			time.Sleep(100 * time.Millisecond)
			return 13, timeoutsError(3)
		}}}, fakeSide(1, 16, 100*time.Millisecond)}
		rounds, err := measureTogether(t.Context(), fakeOptions, sides, nothingAlongside)
		want := slices.Repeat([][2]cost{{{requestsPerSecond: 130, timeouts: 60}, {requestsPerSecond: 160}}}, 3)
		if err != nil || !slices.Equal(rounds, want) {
			t.Errorf("got %+v and error %v, want %+v", rounds, err, want)
		}
	})
}

func TestCostsAreDividedByTheRequestsOfTheRound(t *testing.T) {
	before := reading{usage{serverCPU: time.Second, readsAndWrites: 500}, time.Unix(10, 0), 1000, 2}
	after := reading{usage{serverCPU: 1600 * time.Millisecond, readsAndWrites: 14_500, peakBytes: 3e8}, time.Unix(12, 0), 5000, 5}
	want := cost{cpuMicrosPerRequest: 150, callsPerRequest: 3.5, requestsPerSecond: 2000, memoryMB: 300, timeouts: 3}
	if got, err := costBetween(before, after); got != want || err != nil {
		t.Errorf("got %+v and error %v, want %+v", got, err, want)
	}
	after.requests = before.requests
	if got, err := costBetween(before, after); err == nil {
		t.Errorf("a round without requests costs %+v, want an error", got)
	}
}

func TestTheTablesOfSides(t *testing.T) {
	// The median of the ratios is 2. The ratio of the medians would be 3.
	var rounds [][2]cost
	for _, micros := range [][2]float64{{100, 50}, {300, 100}, {450, 300}} {
		rounds = append(rounds, [2]cost{{micros[0], 7, 5000, 200, 0}, {micros[1], 4.5, 9000, 600, 0}})
	}
	builds := [2]setup{{product: baselineBuild}, {product: newBuild}}
	var out strings.Builder
	printResults(&out, []rowResult{
		{sideRow: sideRow{title: "a", sides: builds}, rounds: rounds},
		{sideRow: sideRow{title: "b"}, rounds: [][2]cost{{{30, 1, 10, 1, 7}, {120, 2, 20, 2, 0}}}},
		{sideRow: sideRow{title: "c", sides: builds}, rounds: rounds, isDisturbed: true},
	})
	const want = `
Gains. Each pair is: the baseline; the new build.

| load | servers' CPU us for a request | gain | requests/s | read and write calls for a request | servers' MB |
|---|---|---|---|---|---|
| a | 300.0; 100.0 | 2.00 (1.50 to 3.00) | 5000; 9000 | 7.00; 4.50 | 200; 600 |
| c (DISTURBED: leaders or shards changed) | 300.0; 100.0 | 2.00 (1.50 to 3.00) | 5000; 9000 | 7.00; 4.50 | 200; 600 |

Efficiency. Each pair is: four clusters of 3 nodes; one of 12.

| load | servers' CPU us for a request | efficiency | requests/s | read and write calls for a request | servers' MB |
|---|---|---|---|---|---|
| b (TIMED OUT: 7; 0 calls) | 30.0; 120.0 | 25 % (25 to 25) | 10; 20 | 1.00; 2.00 | 1; 2 |
`
	if out.String() != want {
		t.Errorf("got:%s\nwant:%s", &out, want)
	}
}

func TestRowsAreFairAndShareTheirClusters(t *testing.T) {
	rows := allRows()
	names, finished := make(map[string]bool), make(map[[2]setup]bool)
	for i, r := range rows {
		if names[r.name] {
			t.Errorf("two rows are named %s", r.name)
		}
		names[r.name] = true
		first, second := r.sides[0], r.sides[1]
		hasEqualCallers := first.clusters == second.clusters || r.clients.isPerNode
		if first.clusters*first.nodes != second.clusters*second.nodes || !hasEqualCallers {
			t.Errorf("the sides of %s have unequal nodes or callers", r.name)
		}
		if i == 0 {
			continue
		}
		switch previous := rows[i-1]; {
		case finished[r.sides]:
			t.Errorf("%s needs clusters that have been stopped", r.name)
		case previous.sides != r.sides:
			finished[previous.sides] = true
		case previous.mix > r.mix:
			t.Errorf("%s comes after a row with more writes", r.name)
		}
	}
}

func TestAFatalErrorOfTheHarnessFailsOnlyTheRow(t *testing.T) {
	err := func() (err error) {
		defer catchFatal(&err)
		wait.NoError(rowHarness{new(cluster.Standalone)}, func() error { return wait.Permanent(errors.New("no leader")) })
		return nil
	}()
	if err == nil || !strings.Contains(err.Error(), "no leader") {
		t.Errorf("got the error %v, want that of the harness", err)
	}
}

func TestServersArePinnedOnlyIfTheyHaveEnoughCores(t *testing.T) {
	for _, c := range []struct {
		cores   string
		servers int
		want    string
	}{
		{"0", 6, "[0] [0]"},
		{"0 1", 6, "[0] [1]"},
		{"0 1", 24, "[0 1] [0 1]"},
		{"0 1 2 3 4 5 8 9", 24, "[0 1] [2 3 4 5 8 9]"},
	} {
		if got := fmt.Sprint(cores(strings.Fields(c.cores)).divide(c.servers)); got != c.want {
			t.Errorf("%d servers on the cores %s: clients and servers get %s, want %s", c.servers, c.cores, got, c.want)
		}
	}
}
