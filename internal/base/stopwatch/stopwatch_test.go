package stopwatch

import (
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/testkit/bubble"
)

func sleepAnHour() { time.Sleep(time.Hour) }

func TestShortWorkGetsTheTimeThatHasPassed(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		for c, want := range map[*Clock]time.Duration{nil: 0, NewClock(1): 2 * time.Second} {
			var w Watch
			for range 2 {
				w.Start(c, false /* isLong */)
				time.Sleep(time.Second)
				w.Pause(sleepAnHour)
			}
			if got, again := w.Stop(), w.Stop(); got != want || again != 0 {
				t.Errorf("got %v and then %v, want %v and 0", got, again, want)
			}
		}
	})
}

func TestTheThreadTimesLongWork(t *testing.T) {
	if !hasThreadClock {
		t.Skip("this system has no clock for threads")
	}
	bubble.Test(t, func(t *testing.T) {
		var w Watch
		w.Start(NewClock(1), true /* isLong */)
		for began := threadTime(); threadTime()-began < time.Millisecond; {
			sleepAnHour()
		}
		if got := w.Stop(); got < time.Millisecond || got >= time.Hour {
			t.Errorf("got %v, want about a millisecond", got)
		}
	})
}

func TestWorkWithoutAThreadSharesTheCores(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		c, watches := NewClock(2), make([]Watch, 2*threadsMax)
		for i := range watches {
			watches[i].Start(c, true /* isLong */)
		}
		sleepAnHour()
		if got := watches[threadsMax].Stop(); got != time.Hour/threadsMax {
			t.Errorf("got %v, want %v", got, time.Hour/threadsMax)
		}
		for i := range watches {
			watches[i].Stop()
		}
		if runs := c.longRuns.Load(); runs != 0 {
			t.Errorf("%d runs are left", runs)
		}
	})
}

func BenchmarkWatch(b *testing.B) {
	for _, name := range []string{"short", "long"} {
		b.Run(name, func(b *testing.B) {
			c := NewClock(1)
			for b.Loop() {
				var w Watch
				w.Start(c, name == "long")
				w.Stop()
			}
		})
	}
}
