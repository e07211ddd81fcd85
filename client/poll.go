package client

import (
	"context"
	"errors"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/backoff"
	"github.com/flotilla-kv/flotilla/internal/base/tick"
)

// Locks and blocking commands use a watch only to learn when to look again. If they get no watch, they poll.

var errNoWatch = errors.New("no watch is available")

// retriesBeforePolling is how often a stream that does not begin is replaced. A silent one is not replaced at all.
const retriesBeforePolling = 4

// rewatchPauses are the times of polling between two attempts to get a watch. An attempt may cost new connections.
var rewatchPauses = backoff.Backoff{First: time.Second, Most: 8 * time.Second}

var pollPauses = backoff.Backoff{First: 20 * time.Millisecond, Most: 500 * time.Millisecond}

// endIfBusy is the WatchOption of a caller that can poll.
func endIfBusy(s *watchSpec) { s.endsIfBusy = true }

// watchOrPoll runs watch. As long as that fails with errNoWatch, it calls poll for a while, and tries again unless
// poll is done.
func (c *Client) watchOrPoll(ctx context.Context, watch func() error, poll func() (done bool, err error)) error {
	for tries, polls := 0, 0; ; tries++ {
		began := time.Now()
		if err := watch(); !errors.Is(err, errNoWatch) {
			return err
		}
		if time.Since(began) > rewatchPauses.Most { // The watch has worked, so this is a new failure.
			tries, polls = 0, 0
		}
		for again := time.Now().Add(rewatchPauses.Jittered(tries, c.options.Rand())); time.Now().Before(again); polls++ {
			if err := tick.Sleep(ctx, pollPauses.Jittered(polls, c.options.Rand())); err != nil {
				return err
			}
			if done, err := poll(); done || err != nil {
				return err
			}
		}
	}
}
