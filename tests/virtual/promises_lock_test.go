package virtual

import (
	"context"
	"crypto/rand"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/flotilla-kv/flotilla/client"
)

// contest is the history of a lock whose keys have the ledger's prefix.
type contest struct {
	*ledger
	name string

	mu      sync.Mutex // guards what follows
	holders []*client.Lock
	// calledAt is when the last holder has asked for the lock.
	calledAt time.Time
}

// contestTTL lets a lock outlast a fault, which takes less than half of it.
const contestTTL = 4 * faultLasts

// checkLock lets three callers of Lock and two of TryLock compete, while an observer watches the holder.
func (l *ledger) checkLock() (check func()) {
	k := &contest{ledger: l, name: l.keys[0]}
	c, lossy := l.clientAt("10.3.4.1"), l.lossyClient("10.3.4.2")
	for i := range 3 {
		l.every(7*pace, func() {
			time.Sleep(time.Duration(i) * pace / 3)
			k.takeTurn(c, true)
		})
	}
	for range 2 {
		l.every(3*pace, func() { k.takeTurn(lossy, false) })
	}
	var named []client.Holder
	l.clients.Go(func() {
		for h, err := range c.WatchHolder(l.ctx, k.name) {
			l.promise(err == nil || l.ctx.Err() != nil, "WatchHolder outlasts faults", err)
			if h.Token != 0 {
				named = append(named, h)
			}
		}
	})
	return func() {
		l.promise(len(k.holders) >= 3 && len(named) > 0, "callers get the lock", len(k.holders), len(named))
		for i, h := range named {
			held := slices.ContainsFunc(k.holders, func(lock *client.Lock) bool { return lock.Token() == h.Token })
			l.promise(held, "WatchHolder names only holders", h.Token, string(h.Value))
			l.promise(i == 0 || h.Token > named[i-1].Token, "WatchHolder names each holder once and in order", h.Token)
		}
		h, err := c.Holder(l.t.Context(), k.name)
		l.promise(errors.Is(err, client.ErrNotFound), "a lock is free after Unlock", h, err)
	}
}

func (k *contest) takeTurn(c *client.Client, waits bool) {
	acquire := c.TryLock
	if waits {
		acquire = c.Lock
	}
	ctx, calledAt := k.t.Context(), time.Now()
	value := rand.Text()
	waiting, cancel := context.WithTimeout(ctx, 2*recoveryMax)
	lock, err := acquire(waiting, k.name, client.LockTTL(contestTTL), client.LockValue([]byte(value)))
	cancel() // The lock must outlast it.
	if err != nil {
		k.promise(errors.Is(err, client.ErrLocked) && !waits, "Lock waits through faults, and TryLock says ErrLocked", err)
		return
	}
	if !waits { // After a lost answer it has arrived a second time.
		calledAt = time.Time{}
	}
	former := k.addHolder(lock, calledAt)
	h, err := c.Holder(ctx, k.name)
	k.promise(h.Token == lock.Token() && string(h.Value) == value, "Holder names the holder", h.Token, lock.Token(), err)
	err = k.writeIfHeld(c, lock)
	k.promise(err == nil, "Held is true for the holder", err)
	if former != nil {
		err := k.writeIfHeld(c, former)
		k.promise(errors.Is(err, client.ErrConditionFailed), "Held is false for a former holder", err)
	}
	time.Sleep(pace)
	err = lock.Unlock(ctx)
	k.promise(err == nil, "a lock outlasts an outage of half its TTL", err)
	k.promise(errors.Is(context.Cause(lock.Context()), client.ErrNotHeld), "Unlock ends the context", lock.Err())
}

// addHolder returns the previous holder, or nil. calledAt is zero if the time of arrival is unknown.
func (k *contest) addHolder(lock *client.Lock, calledAt time.Time) (former *client.Lock) {
	k.mu.Lock()
	defer k.mu.Unlock()
	for _, former = range k.holders {
		k.promise(former.Context().Err() != nil, "a lock has one holder", former.Token(), lock.Token())
		k.promise(former.Token() < lock.Token(), "tokens grow", former.Token(), lock.Token())
	}
	k.holders = append(k.holders, lock)
	if !calledAt.IsZero() {
		overtakenBy := k.calledAt.Sub(calledAt)
		k.promise(!k.calm() || overtakenBy < 10*k.roundTrip, "callers get the lock in the order of arrival", overtakenBy)
		k.calledAt = calledAt
	}
	return former
}

// writeIfHeld runs a fenced transaction over both groups.
func (l *ledger) writeIfHeld(c *client.Client, lock *client.Lock) error {
	return c.Update(l.t.Context(), func(tx *client.Tx) error {
		tx.Require(lock.Held())
		for _, tag := range l.tags {
			tx.Put("fenced"+tag, nil)
		}
		return nil
	})
}

// checkDeletedLock clears the keys of a lock again and again. Its TTL is so long that no renewal can notice that.
func (l *ledger) checkDeletedLock() {
	c, ctx, name := l.clientAt("10.3.5.1"), l.t.Context(), "cleared"+l.key
	l.every(5*pace, func() {
		lock, err := c.Lock(ctx, name, client.LockTTL(time.Hour))
		if !l.promise(err == nil, "Lock waits through faults", err) {
			return
		}
		time.Sleep(pace)
		_, err = c.Clear(ctx, client.Prefix(name))
		limit := 5 * l.roundTrip
		if time.Now().Add(limit).After(l.calmUntil) {
			limit = recoveryMax
		}
		l.promise(endsWithin(lock, limit), "a holder learns at once that its key is gone", limit, err)
		err = lock.Unlock(ctx)
		l.promise(errors.Is(err, client.ErrNotHeld), "Unlock tells of a loss", err)
	})
}

// checkLapse acquires a lock. run cuts its holder off, and lets another caller take over.
func (l *ledger) checkLapse(ip string, ttl time.Duration) (run func()) {
	c, name := l.clientAt(ip+"0"), ip+l.key
	old, err := l.clientAt(ip).Lock(l.t.Context(), name, client.LockTTL(ttl))
	noError(l.t, err)
	ended := make(chan time.Time, 1)
	context.AfterFunc(old.Context(), func() { ended <- time.Now() })
	return func() {
		cutOff(l.Cluster, ip)
		ctx, cancel := context.WithTimeout(l.t.Context(), 2*recoveryMax)
		defer cancel()
		next, err := c.Lock(ctx, name, client.LockTTL(time.Hour))
		if !l.promise(err == nil, "a lock that is not renewed expires", err) ||
			!l.promise(len(ended) > 0, "a lock has one holder", old.Token(), next.Token()) {
			return
		}
		margin := time.Since(<-ended)
		l.promise(margin >= ttl/5, "Context ends a fifth of the TTL before the lock expires", margin, ttl)
		l.promise(errors.Is(old.Err(), client.ErrNotHeld), "Err tells of a lapse", old.Err())
		l.promise(old.Token() < next.Token(), "tokens grow", old.Token(), next.Token())
		err = l.writeIfHeld(c, old)
		l.promise(errors.Is(err, client.ErrConditionFailed), "Held is false after a lapse", err)
		err = errors.Join(l.writeIfHeld(c, next), next.Unlock(ctx))
		l.promise(err == nil, "Held is true for the holder", err)
	}
}

// checkWakeUps queues callers up. run passes the lock on, before and during the first fault. The last caller must not
// look at the queue until its turn has come.
func (l *ledger) checkWakeUps() (run func()) {
	var scans atomic.Int64
	c, last := l.clientAt("10.3.7.1"), clientAt(l.t, l.Cluster, "10.3.7.2", client.Options{}, countScans(&scans))
	callers := []*client.Client{c, c, c, last}
	holders := make(chan *client.Lock, len(callers))
	for _, c := range callers {
		l.clients.Go(func() {
			ctx, cancel := context.WithTimeout(l.t.Context(), 4*recoveryMax)
			defer cancel()
			lock, err := c.Lock(ctx, "queue"+l.key, client.LockTTL(time.Hour))
			l.promise(err == nil, "a release wakes the next waiter", err)
			holders <- lock
		})
		time.Sleep(2*pace + 5*l.roundTrip)
	}
	scans.Store(0)
	return func() {
		for _, c := range callers {
			lock := <-holders
			if lock == nil {
				return
			}
			time.Sleep(6*pace + 20*l.delay)
			l.promise((scans.Load() > 0) == (c == last), "a release wakes only the next waiter", scans.Load())
			err := lock.Unlock(l.t.Context())
			l.promise(err == nil, "a lock outlasts an outage of half its TTL", err)
		}
	}
}

func endsWithin(lock *client.Lock, limit time.Duration) bool {
	select {
	case <-lock.Context().Done():
		return true
	case <-time.After(limit):
		return false
	}
}
