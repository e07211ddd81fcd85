package client

import (
	"context"
	"errors"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/backoff"
	"github.com/flotilla-kv/flotilla/internal/base/tick"
)

// errNoWatch makes a caller poll. Locks and blocking commands use a watch only to learn when to check a key again, so
// they can poll if no watch is available.
var errNoWatch = errors.New("no watch is available")

// retriesBeforePolling is how often a watch stream that fails to start is retried before the caller polls. A stream
// that times out is not retried.
const retriesBeforePolling = 4

// rewatchPauses determines how long to poll before trying a watch again. Each try may open new connections.
var rewatchPauses = backoff.Backoff{First: time.Second, Max: 8 * time.Second}

var pollPauses = backoff.Backoff{First: 20 * time.Millisecond, Max: 500 * time.Millisecond}

// endIfBusy is a WatchOption for a caller that can poll. It makes the watch end with errNoWatch if no node serves it.
func endIfBusy(s *watchSpec) { s.endsIfBusy = true }

// watchOrPoll calls the function watch. If that fails with errNoWatch, it calls the function poll repeatedly for a
// while, and then tries to watch again. It returns when the watch has any other result, or when a poll is done or
// fails.
func (c *Client) watchOrPoll(ctx context.Context, watch func() error, poll func() (done bool, err error)) error {
	for tries, polls := 0, 0; ; tries++ {
		began := time.Now()
		if err := watch(); !errors.Is(err, errNoWatch) {
			return err
		}
		if time.Since(began) > rewatchPauses.Max {
			// The watch worked for a while, so reset the backoff.
			tries, polls = 0, 0
		}
		for rewatchAt := time.Now().Add(rewatchPauses.Jittered(tries, c.options.Rand())); time.Now().Before(rewatchAt); polls++ {
			if err := tick.Sleep(ctx, pollPauses.Jittered(polls, c.options.Rand())); err != nil {
				return err
			}
			if done, err := poll(); done || err != nil {
				return err
			}
		}
	}
}
