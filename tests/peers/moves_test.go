package main

import (
	"strings"
	"testing"
	"time"
)

func TestOnlyTheTimeWithCopiesCounts(t *testing.T) {
	second := func(n float64) time.Time { return time.Unix(0, 0).Add(time.Duration(n * float64(time.Second))) }
	var work moveWork
	previous := moveSample{at: second(0)}
	for i, stage := range []string{"", "", "copying", "verifying", "", "", "copying", ""} {
		sample := moveSample{at: second(float64(i + 1)), stage: stage, cpu: previous.cpu + time.Millisecond, bytesWritten: previous.bytesWritten + 10}
		work.add(previous, sample)
		previous = sample
	}
	if work.periods.total() != 5*time.Second || work.cpu != 5*time.Millisecond || work.bytesWritten != 50 {
		t.Errorf("got %v, %v of CPU and %d bytes, want five of the eight intervals", work.periods.total(), work.cpu, work.bytesWritten)
	}
	if got, want := work.stagesText(), "copying 4.0 s, verifying 1.0 s"; got != want {
		t.Errorf("got the stages %q, want %q", got, want)
	}
	for due, want := range map[float64]bool{1.9: false, 2: true, 3: true, 4.9: true, 5: false, 6.5: true, 8: false} {
		if got := len(timedRequests{{due: second(due)}}.latenciesDuring(work.periods)) == 1; got != want {
			t.Errorf("a request that was due after %v s counts: %t, want %t", due, got, want)
		}
	}
}

func TestMovesAreComparedWithTheirOwnBaseline(t *testing.T) {
	loaded, idle := moveRow{"same", 1000, 200}, moveRow{"same", 1000, 0}
	result := func(row moveRow, side string, seconds, p99 time.Duration) moveResult {
		return moveResult{moveRow: row, side: side, bytes: 1e8, took: seconds * time.Second, cpu: seconds * time.Second, bytesWritten: 6e8,
			p99: p99 * time.Millisecond}
	}
	var out strings.Builder
	printMoveResults(&out, []moveResult{
		result(loaded, sideBefore, 20, 70), result(idle, sideBefore, 10, 0), result(loaded, sideNew, 5, 35), result(idle, sideNew, 2, 0),
	})
	const want = `| same | 1000 | 100 | 200 | before | 5.0 | 200 | 70.0 | 6.0 |  |
| same | 1000 | 100 | 200 | new | 20.0 (4.00x) | 50 (0.25x) | 35.0 (0.50x) | 6.0 |  |
| same | 1000 | 100 | 0 | before | 10.0 | 100 | - | 6.0 |  |
| same | 1000 | 100 | 0 | new | 50.0 (5.00x) | 20 (0.20x) | - | 6.0 |  |
`
	if !strings.HasSuffix(out.String(), want) {
		t.Errorf("got:%s\nwant:\n%s", &out, want)
	}
}
