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
	// Token is the holder's fencing token (see Lock.Token), or 0 if nobody holds the lock.
	Token uint64
	// Value is what the holder has set with LockValue.
	Value []byte
}

// handoverMax is how long observers wait for the first waiter to claim a lock, that is, to mark its entry as the
// holder. After that they report the lock as free. It is longer than the pause of a waiter that polls.
const handoverMax = time.Second

// holderOf returns the holder of a lock, given the first entry of its queue. isHandover is true if that entry has not
// claimed the lock yet.
func holderOf(first lockqueue.Place) (h Holder, isHandover bool) {
	if !first.Claimed {
		return Holder{}, first.Token != 0
	}
	return Holder{Token: first.Token, Value: first.Value}, false
}

// Holder returns who holds a lock, and so who has won an election. The error matches ErrNotFound if nobody holds it.
// While the lock passes to the next caller, Holder waits for up to a second. If that caller has died, nobody holds the
// lock, but nobody can get it either until the caller's TTL is over. In that time Holder returns ErrNotFound, and
// TryLock returns ErrLocked.
//
// Holder never returns a caller whose TryLock fails with ErrLocked, or one that gave up or died while waiting. A dead
// holder is reported until its lock expires. The same may happen for a
// caller that lost its connection just as it acquired the lock.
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
		_, first, err := c.placeBefore(ctx, name, lockqueue.MinToken)
		h, isHandover := holderOf(first)
		if err != nil || !isHandover || !time.Now().Before(deadline) {
			return h, err
		}
		if err := tick.Sleep(ctx, min(lockPauses.Delay(tries), time.Until(deadline))); err != nil {
			return Holder{}, err
		}
	}
}

// WatchHolder yields the current holder, and then each new one. Token is 0 while nobody holds the lock. If the loop is
// slow, it skips to the latest holder. It ends with an error when ctx ends, or for the reasons given at Mirror.Err.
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
	var lastHolder *Holder
	for {
		h, changed, err := mirroredHolder(ctx, m, prefix)
		if err != nil {
			return err
		}
		if (lastHolder == nil || h.Token != lastHolder.Token) && !yield(h) {
			return nil
		}
		lastHolder = &h
		select {
		case <-changed:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// mirroredHolder returns the holder of a lock according to a mirror of its queue. Like Client.holder, it waits up to
// handoverMax for a claim. The channel changed is closed when the result may be outdated.
func mirroredHolder(ctx context.Context, m *Mirror, prefix string) (h Holder, changed <-chan struct{}, err error) {
	timeout := time.After(handoverMax)
	for m.Err() == nil {
		changed := m.Changed()
		search := lockqueue.Search{PrefixBytes: len(prefix), BeforeToken: lockqueue.MinToken}
		for _, item := range m.Items() {
			search.Offer(len(item.Key), item.Value, item.Version)
		}
		if h, isHandover := holderOf(search.Best); !isHandover {
			return h, changed, nil
		}
		select {
		case <-changed:
		case <-timeout:
			return Holder{}, changed, nil
		case <-ctx.Done():
			return Holder{}, nil, ctx.Err()
		}
	}
	return Holder{}, nil, m.Err()
}
