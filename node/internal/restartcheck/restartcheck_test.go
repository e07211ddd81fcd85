package restartcheck

import (
	"errors"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/flotilla-kv/flotilla/internal/testkit/bubble"
)

func TestAHungRestartCheckBlocksNothing(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		var r Checker
		var calls atomic.Int32
		results := make(chan error)
		defer close(results)
		check := func() error {
			calls.Add(1)
			return <-results
		}
		began := time.Now()
		for range 3 {
			if got := r.Problems(check); got != nil {
				t.Errorf("at first, got %q, want no problem", got)
			}
		}
		if waited := time.Since(began); waited != restartCheckWait {
			t.Errorf("three reports waited for %v, want %v", waited, restartCheckWait)
		}
		time.Sleep(restartCheckHungAfter)
		if got := r.Problems(check); len(got) != 1 || !strings.Contains(got[0], "could not restart") || calls.Load() != 1 {
			t.Errorf("got %q after %d calls, want a problem after one call", got, calls.Load())
		}

		results <- errors.New("bad \xff")
		synctest.Wait()
		if got, want := r.Problems(check), []string{"it could not restart: bad ?"}; !slices.Equal(got, want) {
			t.Errorf("got %q, want %q", got, want)
		}

		time.Sleep(restartCheckEvery)
		r.Problems(check)
		r.Close() // The second check still hangs.
		results <- nil
		time.Sleep(restartCheckEvery)
		if got := r.Problems(check); got != nil || calls.Load() != 2 {
			t.Errorf("after close, got %q and %d calls, want no problem and 2 calls", got, calls.Load())
		}
	})
}
