package partition

import (
	"context"
	"errors"
	"math/rand/v2"
	"time"

	"github.com/flotilla-kv/flotilla/client"
)

const (
	pauseFirst = 4 * time.Millisecond
	// requestPauseMax limits the pause before a request is repeated.
	requestPauseMax = 500 * time.Millisecond
	// restartPauseMax limits the pause before a mirror is started again.
	restartPauseMax = 2 * time.Second
	// openPauseMax limits the pause before a partition is opened again, which may load a lot of data.
	openPauseMax = 5 * time.Second
)

// pause waits for a random time, whose bound doubles with each failure up to limit. It returns false if ctx has ended.
func pause(ctx context.Context, failures int, limit time.Duration) bool {
	bound := min(pauseFirst<<min(failures, 16), limit)
	select {
	case <-time.After(bound/2 + rand.N(bound/2)):
	case <-ctx.Done():
	}
	return ctx.Err() == nil
}

// isFinal reports whether nothing that happens in the cluster can make a request succeed.
func isFinal(err error) bool {
	return errors.Is(err, client.ErrClosed) || errors.Is(err, client.ErrOtherCluster)
}

// at returns a channel that gets a value at the earliest of the given times that are not zero. If all are, it is nil.
func at(times ...time.Time) <-chan time.Time {
	var earliest time.Time
	for _, t := range times {
		if earliest.IsZero() || (!t.IsZero() && t.Before(earliest)) {
			earliest = t
		}
	}
	if earliest.IsZero() {
		return nil
	}
	return time.After(time.Until(earliest))
}
