//go:build chaos

package chaos

import (
	"testing"
	"time"
)

// A jump moves only the wall clock, and a rate affects both clocks. Neither makes the monotonic clock jump.
func TestClock(t *testing.T) {
	start := time.Now()
	c := clock{realStart: start, shownStart: start, rate: 1}
	for _, jump := range []time.Duration{time.Hour, -time.Hour, 0} {
		c = c.adjusted(start, 1, jump)
		got := c.at(start.Add(time.Second))
		if mono := got.Sub(start); mono != time.Second {
			t.Errorf("a jump of %v: the monotonic part moves by %v in a second", jump, mono)
		}
		if wall := got.Round(0).Sub(start.Round(0)); wall != jump+time.Second {
			t.Errorf("a jump of %v: the wall part moves by %v in a second", jump, wall)
		}
	}
	c = c.adjusted(start.Add(time.Second), 0.5, 0).adjusted(start.Add(3*time.Second), 1, 0)
	if got := c.at(start.Add(4 * time.Second)).Sub(start); got != 3*time.Second {
		t.Errorf("1 s at full speed, 2 s at half speed and 1 s at full speed add up to %v, want 3 s", got)
	}
}

func TestSettingsSurviveTheirFile(t *testing.T) {
	path := t.TempDir() + "/settings"
	want := Settings{Number: 7, ClockOffset: time.Hour, SyncDelay: time.Second, DiskFull: true}
	if err := want.Write(path); err != nil {
		t.Fatal(err)
	}
	got, err := Read(path)
	if err != nil || got.Number != 7 || got.ClockOffset != time.Hour || got.ClockRate != 1 || !got.DiskFull || got.SyncFails {
		t.Fatalf("%+v, %v", got, err)
	}
	if Taken(path) != 0 {
		t.Fatal("Taken is not 0, although no node has applied the settings")
	}
}
