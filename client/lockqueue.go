package client

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"iter"
	"slices"
	"strconv"

	"github.com/flotilla-kv/flotilla/internal/base/tick"
)

// A lock is a queue of keys with a TTL, in one shard. Each holder or waiter has one, its place:
//
//	key    name "/lock/" 26 random letters                   if the name has a tag
//	       name "{" name "}.lock/" 26 random letters         otherwise
//	value  token in decimal " " value of LockValue
//
// The token is the version with which the key was created, so it is greater than those of all earlier places. The first
// write cannot know it yet, and has the token 0, which stands for the key's version. Renewals write it out.
//
// The place with the lowest token holds the lock. A waiter watches only the place before its own. When that is gone, it
// reads the queue again, because it may have been that of another waiter.
//
// Clients of different releases share locks, so this format must stay.

// Holder describes who holds a lock.
type Holder struct {
	Token uint64 // see Lock.Token; 0 if the lock is free
	Value []byte // see LockValue
}

// place is a holder or a waiter.
type place struct {
	key string
	Holder
}

// lockNameBytesMax leaves room in a key for the name twice.
const lockNameBytesMax = 1 << 10

// queuePrefix returns how the keys of a lock begin.
func queuePrefix(name string) (string, error) {
	if name == "" || len(name) > lockNameBytesMax {
		return "", fmt.Errorf("%w: the name has %d bytes, want 1 to %d", ErrInvalid, len(name), lockNameBytesMax)
	}
	if namesRoutingKey([]byte(name)) {
		return name + "/lock/", nil
	}
	if name += "{" + name + "}"; !namesRoutingKey([]byte(name)) {
		return "", fmt.Errorf("%w: the name has braces without a tag between them", ErrInvalid)
	}
	return name + ".lock/", nil // not the keys of a lock that has this tag in its name
}

// placeIDBytes is the length of the random end of a place's key.
const placeIDBytes = 26

func encodePlace(token uint64, value []byte) []byte {
	return append(append(strconv.AppendUint(nil, token, 10), ' '), value...)
}

// queueOf returns the places among the keys with a lock's prefix, the holder first. Other keys may be those of a lock
// whose name begins with that prefix.
func queueOf(prefix string, items []Item) (queue []place) {
	for _, item := range items {
		number, value, found := bytes.Cut(item.Value, []byte(" "))
		token, err := strconv.ParseUint(string(number), 10, 64)
		if found && err == nil && len(item.Key) == len(prefix)+placeIDBytes {
			queue = append(queue, place{item.Key, Holder{Token: cmp.Or(token, item.Version), Value: value}})
		}
	}
	slices.SortFunc(queue, func(a, b place) int { return cmp.Compare(a.Token, b.Token) })
	return queue
}

// readQueue reads the places of a lock. A scan is no snapshot, but it has all places that are older than it and stay.
func (c *Client) readQueue(ctx context.Context, name string) ([]place, error) {
	prefix, err := queuePrefix(name)
	if err != nil {
		return nil, err
	}
	var items []Item
	for item, err := range c.Scan(ctx, Prefix(prefix)) {
		if err != nil {
			return nil, err
		}
		items = append(items, item)
	}
	return queueOf(prefix, items), nil
}

// acquire takes a new place in the queue, and waits until it is the first. After an error it has left the queue.
func (c *Client) acquire(ctx context.Context, spec lockSpec) (*Lock, error) {
	prefix, err := queuePrefix(spec.name)
	if err != nil {
		return nil, err
	}
	spec.value = bytes.Clone(spec.value)
	l := &Lock{client: c, spec: spec, key: prefix + rand.Text()[:placeIDBytes], renewed: c.options.Clock()}
	put, err := c.Put(ctx, l.key, encodePlace(0, spec.value), TTL(spec.ttl))
	if unknown, is := errors.AsType[*UnknownOutcomeError](err); is {
		l.abandon(ctx, unknown.Write)
	}
	if err != nil {
		return nil, err
	}
	l.token = put.Version
	l.ctx, l.end = context.WithCancelCause(context.WithoutCancel(ctx))
	if !c.background(l.keep) {
		l.end(errLockClosed)
	}
	if err := l.awaitTurn(ctx); err != nil {
		l.end(errUnlocked)
		l.leave(ctx) // or else the place expires
		return nil, err
	}
	return l, nil
}

// abandon removes a place that may or may not have been created, so that others need not wait until it expires.
func (l *Lock) abandon(ctx context.Context, w WriteID) {
	asking, cancel := withGrace(ctx, unlockGrace)
	defer cancel()
	if outcome, err := l.client.Outcome(asking, w); err == nil && outcome != NotApplied {
		l.leave(ctx)
	}
}

// awaitTurn returns nil when the lock's place is the first in the queue.
func (l *Lock) awaitTurn(ctx context.Context) error {
	waiting, cancel := context.WithCancel(ctx)
	defer cancel()
	stop := context.AfterFunc(l.ctx, cancel)
	defer stop()
	for tries := 0; ; tries++ {
		first, err := l.step(waiting)
		if lost := l.Err(); lost != nil {
			return lost
		}
		switch {
		case first:
			return nil
		case err == nil:
			tries = 0
		case ctx.Err() != nil || !passing(err):
			return err
		default: // the place is kept through an outage
			tick.Sleep(waiting, lockPauses.Jittered(tries, l.client.options.Rand()))
		}
	}
}

// step reads the queue. Unless the lock's place is the first, it waits until the one before it may be gone.
func (l *Lock) step(ctx context.Context) (first bool, err error) {
	queue, err := l.client.readQueue(ctx, l.spec.name)
	if err != nil {
		return false, err
	}
	switch at := slices.IndexFunc(queue, func(p place) bool { return p.key == l.key }); {
	case at < 0:
		l.end(errLockDeleted)
		return false, nil
	case at == 0:
		return true, nil
	case !l.spec.waits:
		return false, ErrLocked
	default:
		return false, l.client.awaitGone(ctx, queue[at-1].key)
	}
}

// awaitGone waits until a key was deleted, has expired, or was in the range of a clear.
func (c *Client) awaitGone(ctx context.Context, key string) error {
	return c.watchOrPoll(ctx, func() error { return c.watchUntilGone(ctx, key) }, func() (gone bool, err error) {
		if _, err = c.Get(ctx, key); errors.Is(err, ErrNotFound) {
			return true, nil
		}
		return false, err
	})
}

func (c *Client) watchUntilGone(ctx context.Context, key string) error {
	w, err := c.Watch(ctx, key, WithState(), endIfBusy)
	if err != nil {
		return err
	}
	defer w.Close()
	for there := false; ; {
		e, err := w.Next(ctx)
		switch {
		case err != nil:
			return err
		case e.Kind == EventReset || e.Kind == EventPut:
			there = e.Kind == EventPut
		case e.Kind != EventComplete || !there:
			return nil
		}
	}
}

// Holder returns who holds a lock, and so who has won an election. The error matches ErrNotFound if the lock is free.
// A holder that has died counts until its lock expires.
func (c *Client) Holder(ctx context.Context, name string) (Holder, error) {
	queue, err := c.readQueue(ctx, name)
	if err == nil && len(queue) == 0 {
		err = ErrNotFound
	}
	if err != nil {
		return Holder{}, fmt.Errorf("holder of %q: %w", clip(name), err)
	}
	return queue[0].Holder, nil
}

// WatchHolder yields the holder of a lock, at first and after each change. The Token is 0 while the lock is free. If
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
	m, err := c.mirror(ctx, prefix)
	if err != nil {
		return err
	}
	defer m.Close()
	for told, began := uint64(0), false; m.Err() == nil; began = true {
		changed := m.Changed()
		var holder Holder
		if queue := queueOf(prefix, m.Items()); len(queue) > 0 {
			holder = queue[0].Holder
		}
		if (!began || holder.Token != told) && !yield(holder) {
			return nil
		}
		told = holder.Token
		select {
		case <-changed:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return m.Err()
}
