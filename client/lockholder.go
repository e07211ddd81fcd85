package client

import (
	"context"
	"fmt"
	"iter"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/tick"
	"github.com/flotilla-kv/flotilla/internal/keys/lockqueue"
)

// Holder describes who holds a lock.
type Holder struct {
	Token uint64 // see Lock.Token; 0 if nobody holds the lock
	Value []byte // see LockValue
}

// handoverMax is how long observers wait for the next caller to claim a lock, before they report it as free. It is
// longer than the pause of a waiter that polls.
const handoverMax = time.Second

// holderAt returns the holder of a lock, given its first place. handover is true if that has yet to claim the lock.
func holderAt(first lockqueue.Place) (h Holder, handover bool) {
	if !first.Claimed {
		return Holder{}, first.Token != 0
	}
	return Holder{Token: first.Token, Value: first.Value}, false
}

// Holder returns who holds a lock, and so who has won an election. The error matches ErrNotFound if nobody holds it.
// While the lock passes to the next caller, Holder waits for up to a second. If that caller has died, nobody holds the
// lock, but nobody can get it either until the caller's TTL is over: Holder says ErrNotFound, and TryLock ErrLocked.
//
// It does not name a caller whose TryLock fails with ErrLocked, or one that has given up or died while it waited, unless
// that is a client of 0.4.0. A holder that has died counts until its lock expires. So may a caller that was cut off
// just as it got the lock.
func (c *Client) Holder(ctx context.Context, name string) (Holder, error) {
	h, err := c.holder(ctx, name)
	if err == nil && h.Token == 0 {
		err = ErrNotFound
	}
	if err != nil {
		return Holder{}, fmt.Errorf("holder of %q: %w", clip(name), err)
	}
	return h, nil
}

func (c *Client) holder(ctx context.Context, name string) (Holder, error) {
	deadline := time.Now().Add(handoverMax)
	for tries := 0; ; tries++ {
		_, first, err := c.placeBefore(ctx, name, lockqueue.Front)
		h, handover := holderAt(first)
		if err != nil || !handover || !time.Now().Before(deadline) {
			return h, err
		}
		if err := tick.Sleep(ctx, min(lockPauses.Wait(tries), time.Until(deadline))); err != nil {
			return Holder{}, err
		}
	}
}

// WatchHolder yields what Holder would return, at first and after each change. The Token is 0 while nobody holds it. If
// the loop is slow, it skips to the latest holder. It yields an error and ends when ctx does, or as a Mirror would.
func (c *Client) WatchHolder(ctx context.Context, name string) iter.Seq2[Holder, error] {
	return func(yield func(Holder, error) bool) {
		if err := c.watchHolder(ctx, name, func(h Holder) bool { return yield(h, nil) }); err != nil {
			yield(Holder{}, fmt.Errorf("watch holder of %q: %w", clip(name), err))
		}
	}
}

func (c *Client) watchHolder(ctx context.Context, name string, yield func(Holder) bool) error {
	prefix, err := queuePrefix(name)
	if err != nil {
		return err
	}
	m, err := c.mirror(ctx, prefix, func(Event) bool { return true })
	if err != nil {
		return err
	}
	defer m.Close()
	var told *Holder
	for {
		h, changed, err := mirroredHolder(ctx, m, prefix)
		if err != nil {
			return err
		}
		if (told == nil || h.Token != told.Token) && !yield(h) {
			return nil
		}
		told = &h
		select {
		case <-changed:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// mirroredHolder is like Client.holder for a mirror of the queue. changed is closed when the result may be outdated.
func mirroredHolder(ctx context.Context, m *Mirror, prefix string) (h Holder, changed <-chan struct{}, err error) {
	late := time.After(handoverMax)
	for m.Err() == nil {
		changed := m.Changed()
		first := lockqueue.Search{PrefixBytes: len(prefix), Before: lockqueue.Front}
		for _, item := range m.Items() {
			first.Offer(len(item.Key), item.Value, item.Version)
		}
		if h, handover := holderAt(first.Found); !handover {
			return h, changed, nil
		}
		select {
		case <-changed:
		case <-late:
			return Holder{}, changed, nil
		case <-ctx.Done():
			return Holder{}, nil, ctx.Err()
		}
	}
	return Holder{}, nil, m.Err()
}
