package bubble

import (
	"runtime"
	"sync"
	"testing"
	"time"
)

// With plain synctest.Test, this test would crash the process under the race detector.
func TestTimersDoNotCrashTheRaceDetector(t *testing.T) {
	procsBefore := runtime.GOMAXPROCS(0)
	for range 100 {
		Test(t, func(t *testing.T) {
			var timers []*time.Timer
			for range 50 {
				timers = append(timers, time.NewTimer(time.Second))
			}
			var running sync.WaitGroup
			for _, timer := range timers {
				running.Add(1)
				time.AfterFunc(time.Second, func() {
					defer running.Done()
					select {
					case <-timer.C:
					default:
					}
				})
			}
			running.Wait()
		})
	}
	if procsAfter := runtime.GOMAXPROCS(0); procsAfter != procsBefore {
		t.Errorf("%d processors after the tests, %d before", procsAfter, procsBefore)
	}
}
