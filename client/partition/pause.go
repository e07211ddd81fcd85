package partition

import (
	"context"
	"errors"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/flotilla-kv/flotilla/client"
)

const (
	pauseFirst = 4 * time.Millisecond
	// requestPauseMax limits the pause before a request is repeated.
	requestPauseMax = 500 * time.Millisecond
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

// isPermanent reports whether it is useless to repeat a request that has failed.
func isPermanent(err error) bool {
	permanent := []error{client.ErrClosed, client.ErrInvalid, client.ErrDenied, client.ErrOtherCluster}
	return slices.ContainsFunc(permanent, func(target error) bool { return errors.Is(err, target) })
}
