package client

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/tick"
	"github.com/flotilla-kv/flotilla/internal/keys/lockqueue"
)

// A lock is a queue with one key, called a place, for each holder or waiter. Package lockqueue defines the format. A
// waiter watches only the place before its own. When that place is deleted, the waiter looks for a predecessor again,
// because the deleted place may have been that of a waiter that gave up. If there is no predecessor, the waiter claims
// the lock by marking its place as the holder, and watches its own place from then on.

// lockNameBytesMax limits a lock's name. The key of a place may contain the name twice, and must fit into KeyBytesMax.
const lockNameBytesMax = 1 << 10

const (
	// holderWatchDelay is how long a lock is held before its key is watched. Most locks are released sooner.
	holderWatchDelay = 50 * time.Millisecond
	// holderWatchesMax limits the watches for the locks that a client holds. Further holders poll.
	holderWatchesMax = 256
)

// queuePrefix returns the common prefix of a lock's keys.
func queuePrefix(name string) (string, error) {
	if name == "" || len(name) > lockNameBytesMax {
		return "", fmt.Errorf("%w: the name has %d bytes, want 1 to %d", ErrInvalid, len(name), lockNameBytesMax)
	}
	prefix, ok := lockqueue.Prefix(name)
	if !ok {
		return "", fmt.Errorf("%w: the name has braces without a tag between them", ErrInvalid)
	}
	return prefix, nil
}

// queueBefore makes a scan one of a lock's queue; see scanSpec.placeBefore.
func queueBefore(token uint64) ScanOption {
	return scanOption(func(s *scanSpec) { s.isOfLock, s.placeBefore = true, token })
}

// placeBefore reads the last place in the queue whose fencing token is lower than the given one. If there is none, it
// reads the first place. The result's Token is 0 if the queue is empty. The scan is not a snapshot, but it sees every
// place that exists for its whole duration.
func (c *Client) placeBefore(ctx context.Context, name string, token uint64, options ...ScanOption) (key string, p lockqueue.Place, err error) {
	prefix, err := queuePrefix(name)
	if err != nil {
		return "", p, err
	}
	// Each page of the scan has at most one place, so pick the best of all pages.
	search := lockqueue.Search{PrefixBytes: len(prefix), BeforeToken: token}
	for item, err := range c.Scan(ctx, append(options, Prefix(prefix), queueBefore(token), NoSnapshot())...) {
		if err != nil {
			return "", p, err
		}
		if search.Offer(len(item.Key), item.Value, item.Version) {
			key = item.Key
		}
	}
	return key, search.Best, nil
}

// acquire takes a new place in the queue, and waits until that place is the first. If it fails, it gives up the place.
func (c *Client) acquire(ctx context.Context, spec lockSpec) (*Lock, error) {
	prefix, err := queuePrefix(spec.name)
	if err != nil {
		return nil, err
	}
	spec.value = bytes.Clone(spec.value)
	l := &Lock{
		lease: lease{client: c, ttl: spec.ttl, errLapsed: errLockLapsed, errClosed: errLockClosed, renewedAt: c.options.Clock()},
		spec:  spec,
		key:   lockqueue.NewKey(prefix, rand.Text()),
	}
	putResult, err := c.Put(ctx, l.key, lockqueue.Place{Value: spec.value}.Encode(), TTL(spec.ttl))
	if unknown, ok := errors.AsType[*UnknownOutcomeError](err); ok {
		l.abandon(ctx, unknown.Write)
	}
	if err != nil {
		return nil, err
	}
	l.token = putResult.Version
	l.version = putResult.Version
	l.begin(ctx, l.renew)
	if err := l.awaitTurn(ctx); err != nil {
		l.end(errUnlocked)
		// If this fails, the place expires.
		l.leaveQueue(ctx)
		return nil, err
	}
	// If the client is closed, keepAlive ends the lock.
	c.goBackground(l.watchPlace)
	return l, nil
}

// abandon removes a place that may or may not have been created, so that others need not wait until it expires.
func (l *Lock) abandon(ctx context.Context, writeID WriteID) {
	graceCtx, cancel := withGrace(ctx, unlockGrace)
	defer cancel()
	if outcome, err := l.client.Outcome(graceCtx, writeID); err == nil && outcome != NotApplied {
		l.leaveQueue(ctx)
	}
}

// awaitTurn returns nil when the lock's place is the first in the queue, and is claimed.
func (l *Lock) awaitTurn(ctx context.Context) error {
	waitCtx, cancel := context.WithCancel(ctx)
	defer cancel()
	stop := context.AfterFunc(l.ctx, cancel)
	defer stop()
	// The first scan only has to see the queue as it was when the place was created. Later ones must be current, or they
	// might find a predecessor again and again that is gone.
	options := []ScanOption{readOption{consistency: flotillav1.Consistency_LEASE}} // See "The first scan" in package lockqueue.
	for tries := 0; ; tries++ {
		claimed, err := l.claimOrWait(waitCtx, options)
		options = nil
		if lockErr := l.Err(); lockErr != nil {
			return lockErr
		}
		switch {
		case claimed:
			return nil
		case err == nil:
			tries = 0
		case ctx.Err() != nil || !isTransient(err):
			return err
		default:
			// Keep the place in the queue during an outage.
			tick.Sleep(waitCtx, lockPauses.Jittered(tries, l.client.options.Rand()))
		}
	}
}

// claimOrWait claims the lock if its place is the first. Otherwise it waits until the place before it may be gone.
func (l *Lock) claimOrWait(ctx context.Context, options []ScanOption) (claimed bool, err error) {
	switch key, p, err := l.client.placeBefore(ctx, l.spec.name, l.token, options...); {
	case err != nil:
		return false, err
	case key == l.key:
		err := l.claim(ctx)
		return err == nil, err
	case p.Token == 0 || p.Token >= l.token:
		l.end(errLockDeleted)
		return false, nil
	case !l.spec.shouldWait:
		return false, ErrLocked
	default:
		return false, l.client.awaitGone(ctx, key, l.client.watchUntilGone)
	}
}

// claim marks the place as the holder. Observers may see the mark before the response arrives, so claim continues for a
// while after ctx has ended.
func (l *Lock) claim(ctx context.Context) error {
	ctx, cancel := withGrace(ctx, unlockGrace)
	defer cancel()
	l.claimed.Store(true)
	for tries := 0; ; tries++ {
		_, err := l.writePlace(ctx, true /* claimed */, IfPresent())
		if err == nil || l.Err() != nil || !isTransient(err) || tick.Sleep(ctx, lockPauses.Delay(tries)) != nil {
			return err
		}
	}
}

// writePlace rewrites the lock's key, with priority over the client's other calls. The condition must prevent a delayed
// write from recreating the key. writePlace ends the lock if the key is gone. It returns the key's version, or 0 if
// that is unknown.
func (l *Lock) writePlace(ctx context.Context, claimed bool, condition PutOption) (version uint64, err error) {
	place := lockqueue.Place{Token: l.token, Claimed: claimed, Value: l.spec.value}
	call, _ := newPut(l.key, place.Encode(), []PutOption{condition, TTL(l.spec.ttl)})
	defer call.release()
	call.call.Urgent = true
	result, err := call.run(ctx, l.client, "put", l.key)
	if conditionErr, ok := errors.AsType[*ConditionError](err); ok {
		if !conditionErr.Present {
			l.end(errLockDeleted)
		}
		return conditionErr.Found.Version, err
	}
	return result.GetVersion(), err
}

// watchPlace ends the lock as soon as its key is gone. After a permanent error it stops, and only renewals detect a
// deletion.
func (l *Lock) watchPlace() {
	if tick.Sleep(l.ctx, holderWatchDelay) != nil {
		return
	}
	for tries := 0; ; tries++ {
		err := l.client.awaitGone(l.ctx, l.key, l.client.watchAsHolder)
		if err == nil {
			l.end(errLockDeleted)
			return
		}
		if !isTransient(err) || tick.Sleep(l.ctx, lockPauses.Delay(tries)) != nil {
			return
		}
	}
}

// awaitGone waits until a key is deleted, expires, or is in the range of a clear. It waits by calling the function
// watch, and polls the key instead while that function returns errNoWatch.
func (c *Client) awaitGone(ctx context.Context, key string, watch func(context.Context, string) error) error {
	return c.watchOrPoll(ctx, func() error { return watch(ctx, key) }, func() (gone bool, err error) {
		_, err = c.Get(ctx, key)
		if errors.Is(err, ErrNotFound) {
			return true, nil
		}
		return false, err
	})
}

// watchAsHolder is like watchUntilGone, but returns errNoWatch if watches are scarce, to save them for waiters.
func (c *Client) watchAsHolder(ctx context.Context, key string) error {
	watches := c.holderWatches.Add(1)
	defer c.holderWatches.Add(-1)
	if watches > holderWatchesMax {
		return errNoWatch
	}
	return c.watchUntilGone(ctx, key)
}

func (c *Client) watchUntilGone(ctx context.Context, key string) error {
	if c.watchDialer == nil {
		return errNoWatch
	}
	w, err := c.Watch(ctx, key, WithState(), endIfBusy)
	if err != nil {
		return err
	}
	defer w.Close()
	for exists := false; ; {
		e, err := w.Next(ctx)
		switch {
		case err != nil:
			return err
		case e.Kind == EventReset || e.Kind == EventPut:
			exists = e.Kind == EventPut
		case e.Kind != EventComplete || !exists:
			return nil
		}
	}
}
