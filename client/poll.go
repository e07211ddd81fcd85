package client

import (
	"context"
	"errors"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/backoff"
	"github.com/flotilla-kv/flotilla/internal/base/tick"
)

// Locks and blocking commands use a watch only to learn when to look again. If a node has no room for the watch, they poll.

var errNoWatch = errors.New("the node has no room for another watch")

var pollPauses = backoff.Backoff{First: 20 * time.Millisecond, Most: 500 * time.Millisecond}

// endIfBusy is the WatchOption of a caller that can poll.
func endIfBusy(s *watchSpec) { s.endsIfBusy = true }

// watchOrPoll runs watch. As long as that fails with errNoWatch, it calls poll after a pause, and tries again unless
// poll is done.
func (c *Client) watchOrPoll(ctx context.Context, watch func() error, poll func() (done bool, err error)) error {
	for tries := 0; ; tries++ {
		if err := watch(); !errors.Is(err, errNoWatch) {
			return err
		}
		if err := tick.Sleep(ctx, pollPauses.Jittered(tries, c.options.Rand())); err != nil {
			return err
		}
		if done, err := poll(); done || err != nil {
			return err
		}
	}
}
