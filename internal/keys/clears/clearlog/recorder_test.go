package clearlog

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/keys/clears"
	"github.com/flotilla-kv/flotilla/internal/testkit/bubble"
)

// world is the node and the config group of a recorder.
type world struct {
	*Recorder

	mu             sync.Mutex // mu guards the fields below.
	moment         int64
	isDown         bool
	reports, lines int
	// events has the latest state of each record that was reported.
	events map[clears.Clear]clears.Clear
}

func inWorld(t *testing.T, test func(*testing.T, *world)) {
	bubble.Test(t, func(t *testing.T) {
		w := &world{events: make(map[clears.Clear]clears.Clear)}
		w.Recorder = NewRecorder(Options{
			Clock: func() int64 { return time.Now().UnixMilli() },
			ShareMoment: func(moment int64) int64 {
				w.moment = max(w.moment, moment)
				return w.moment
			},
			Report: w.report,
			Logger: slog.New(slog.NewTextHandler(w, nil)),
		})
		go w.Run(t.Context())
		test(t, w)
	})
}

func (w *world) Write(line []byte) (int, error) {
	w.locked(func() { w.lines++ })
	return len(line), nil
}

func (w *world) locked(f func()) {
	w.mu.Lock()
	defer w.mu.Unlock()
	f()
}

func (w *world) report(_ context.Context, all []clears.Clear) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.reports++
	if w.isDown || len(all) > ReportMax {
		return errors.New("refused")
	}
	for _, c := range all {
		w.events[clears.Clear{Source: c.Source, ID: c.ID}] = c
	}
	return nil
}

// settled waits until everything is reported, and returns the events.
func (w *world) settled() (events []clears.Clear) {
	time.Sleep(2 * extensionsEvery)
	w.locked(func() { events = slices.Collect(maps.Values(w.events)) })
	return events
}

func prefixBy(user, prefix string) clears.Source {
	return clears.Source{User: user, Host: "10.0.0.1", Range: clears.Range{Kind: clears.Keys, Prefix: prefix}}
}

func has(events []clears.Clear, s clears.Source, before int64) bool {
	return slices.ContainsFunc(events, func(c clears.Clear) bool { return c.Source == s && c.Before == before })
}

func TestTheRequestsOfOneClearMakeOneRecord(t *testing.T) {
	for _, id := range []int64{0, 7} {
		inWorld(t, func(t *testing.T, w *world) {
			now := time.Now().UnixMilli()
			for shard := range int64(4096) {
				w.Record(clears.Clear{Source: prefixBy("ops", "user:"), ID: id, Before: now + shard})
				time.Sleep(time.Millisecond)
			}
			// The clock of another group may be behind.
			w.Record(clears.Clear{Source: prefixBy("ops", "user:"), ID: id, Before: now - 5})
			if events := w.settled(); len(events) != 1 || events[0].Before != now-5 || w.lines > 2 || w.reports > 3 {
				t.Errorf("ID %d: got %+v in %d reports and %d lines, want one event with the earliest time", id, events, w.reports, w.lines)
			}
		})
	}
}

func TestAFloodIsBoundedAndHidesNoOtherClear(t *testing.T) {
	for name, test := range map[string]struct {
		source     func(i int) clears.Source
		other      clears.Source
		recordsMax int
	}{
		"one range":   {func(int) clears.Source { return prefixBy("batch", "tmp:") }, prefixBy("batch", "user:"), sourceRecordsMax + 1},
		"many ranges": {func(i int) clears.Source { return prefixBy("batch", fmt.Sprint(i)) }, prefixBy("ops", "user:"), userRecordsMax + 2},
		"many ranges and a flush": {func(i int) clears.Source { return prefixBy("batch", fmt.Sprint(i)) },
			clears.Source{User: "batch", Range: clears.Flush(0, true /* allDatabases */)}, userRecordsMax + 2},
		"many users": {func(i int) clears.Source { return prefixBy(fmt.Sprint(i), "tmp:") }, clears.Source{}, ReportMax},
	} {
		t.Run(name, func(t *testing.T) {
			inWorld(t, func(t *testing.T, w *world) {
				for i := range 5000 {
					w.RecordWhole(test.source(i), w.Begin())
					time.Sleep(10 * time.Millisecond)
				}
				before := w.Begin()
				w.RecordWhole(test.other, before)
				events := w.settled()
				if len(events) != test.recordsMax || w.lines > test.recordsMax+7 || w.reports > 20 {
					t.Errorf("got %d events, %d lines and %d reports, want %d events", len(events), w.lines, w.reports, test.recordsMax)
				}
				if test.other.User != "" && !has(events, test.other, before) {
					t.Errorf("the clear of %+v is missing", test.other)
				}
				if !slices.ContainsFunc(events, func(c clears.Clear) bool { return c.Last >= before-10 }) {
					t.Error("no event says until when the flood has lasted")
				}

				time.Sleep(heldFor)
				before = w.Begin()
				w.RecordWhole(test.source(0), before)
				if !has(w.settled(), test.source(0), before) {
					t.Error("after the flood, a clear gets no event of its own")
				}
			})
		})
	}
}

func TestRecordsWaitForTheConfigGroup(t *testing.T) {
	inWorld(t, func(t *testing.T, w *world) {
		w.locked(func() { w.isDown = true })
		for range 3600 {
			w.RecordWhole(prefixBy("batch", "tmp:"), w.Begin())
			time.Sleep(time.Second)
		}
		before := w.Begin()
		w.RecordWhole(prefixBy("ops", "user:"), before)
		time.Sleep(time.Hour)
		w.RecordWhole(prefixBy("batch", "tmp:"), w.Begin())
		w.locked(func() { w.isDown = false })
		if events := w.settled(); len(events) != sourceRecordsMax+1 || !has(events, prefixBy("ops", "user:"), before) {
			t.Errorf("got %+v, want the first clears of batch, and that of ops", events)
		}
		reports := w.reports
		if w.settled(); w.reports != reports {
			t.Error("an idle recorder sends reports")
		}
	})
}

func TestClearsDoNotPushMomentsFarAhead(t *testing.T) {
	inWorld(t, func(t *testing.T, w *world) {
		for range 5 * leadMax {
			if before := w.Begin(); w.moment <= before {
				t.Fatalf("the moment %d is not after the time %d", w.moment, before)
			}
		}
		if lead := w.moment - time.Now().UnixMilli(); lead > leadMax {
			t.Errorf("the moment is %d ms ahead", lead)
		}
	})
}

func TestTimeBefore(t *testing.T) {
	const clock = 1_000_000
	for name, test := range map[string]struct{ seen, began, want int64 }{
		"an idle group":            {5, 0, clock},
		"a faster group":           {clock + 300, 0, clock + 300},
		"clocks that were ahead":   {clock + 60_000, 0, clock},
		"the client's time":        {clock + 1, clock - 40, clock - 40},
		"a client that is ahead":   {5, clock + 5_000, clock},
		"a client that is too far": {5, clock - 60_000, clock},
	} {
		if got := timeBefore(clock, test.seen, test.began); got != test.want {
			t.Errorf("%s: got %d, want %d", name, got, test.want)
		}
	}
}

func TestOnlyAPlausibleOwnClockCounts(t *testing.T) {
	const median = 1_000_000
	for own, want := range map[int64]int64{median + 30: median + 30, median - 30: median, median + 60_000: median} {
		if got := ClockOf(median, own); got != want {
			t.Errorf("ClockOf(%d, %d) is %d, want %d", median, own, got, want)
		}
	}
}
