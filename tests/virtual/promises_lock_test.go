package virtual

import (
	"context"
	"crypto/rand"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/client"
)

// contest records the history of a lock for which several callers compete. The lock's keys have the same prefix as the
// ledger's.
type contest struct {
	*ledger
	name string

	// mu guards the fields below.
	mu      sync.Mutex
	holders []*client.Lock
	// calledAt is when the latest holder requested the lock.
	calledAt time.Time
}

// contestTTL is more than twice as long as a fault, so a lock survives it.
const contestTTL = 4 * faultDuration

// checkLock lets three callers of Lock and two of TryLock compete, while an observer watches the holder.
func (l *ledger) checkLock() (check func()) {
	k := &contest{ledger: l, name: l.keys[0]}
	c, lossyClient := l.clientAt("10.3.4.1"), l.lossyClient("10.3.4.2")
	for i := range 3 {
		l.every(7*callInterval, func() {
			time.Sleep(time.Duration(i) * callInterval / 3)
			k.takeTurn(c, true /* shouldBlock */)
		})
	}
	for range 2 {
		l.every(3*callInterval, func() { k.takeTurn(lossyClient, false /* shouldBlock */) })
	}
	var reportedHolders []client.Holder
	l.clients.Go(func() {
		for h, err := range c.WatchHolder(l.ctx, k.name) {
			l.ensure(err == nil || l.ctx.Err() != nil, "WatchHolder outlasts faults", err)
			if h.Token != 0 {
				reportedHolders = append(reportedHolders, h)
			}
		}
	})
	return func() {
		l.ensure(len(k.holders) >= 3 && len(reportedHolders) > 0, "callers get the lock", len(k.holders), len(reportedHolders))
		for i, h := range reportedHolders {
			wasHolder := slices.ContainsFunc(k.holders, func(lock *client.Lock) bool { return lock.Token() == h.Token })
			l.ensure(wasHolder, "WatchHolder names only holders", h.Token, string(h.Value))
			l.ensure(i == 0 || h.Token > reportedHolders[i-1].Token, "WatchHolder names each holder once and in order", h.Token)
		}
		h, err := c.Holder(l.t.Context(), k.name)
		l.ensure(errors.Is(err, client.ErrNotFound), "a lock is free after Unlock", h, err)
	}
}

func (k *contest) takeTurn(c *client.Client, shouldBlock bool) {
	acquire := c.TryLock
	if shouldBlock {
		acquire = c.Lock
	}
	ctx, calledAt := k.t.Context(), time.Now()
	value := rand.Text()
	waitCtx, cancel := context.WithTimeout(ctx, 2*recoveryMax)
	lock, err := acquire(waitCtx, k.name, client.LockTTL(contestTTL), client.LockValue([]byte(value)))
	cancel() // the lock must outlive this context
	if err != nil {
		k.ensure(errors.Is(err, client.ErrLocked) && !shouldBlock, "Lock waits through faults, and TryLock says ErrLocked", err)
		return
	}
	// The time at which a TryLock reached the queue is unknown, because the client sends it again after a lost
	// response.
	if !shouldBlock {
		calledAt = time.Time{}
	}
	formerHolder := k.addHolder(lock, calledAt)
	h, err := c.Holder(ctx, k.name)
	k.ensure(h.Token == lock.Token() && string(h.Value) == value, "Holder names the holder", h.Token, lock.Token(), err)
	err = k.writeIfHeld(c, lock)
	k.ensure(err == nil, "Held is true for the holder", err)
	if formerHolder != nil {
		err := k.writeIfHeld(c, formerHolder)
		k.ensure(errors.Is(err, client.ErrConditionFailed), "Held is false for a former holder", err)
	}
	time.Sleep(callInterval)
	err = lock.Unlock(ctx)
	k.ensure(err == nil, "a lock outlasts an outage of half its TTL", err)
	k.ensure(errors.Is(context.Cause(lock.Context()), client.ErrNotHeld), "Unlock ends the context", lock.Err())
}

// addHolder records a new holder, and returns the previous one or nil. calledAt is zero if the arrival time is
// unknown.
func (k *contest) addHolder(lock *client.Lock, calledAt time.Time) (formerHolder *client.Lock) {
	k.mu.Lock()
	defer k.mu.Unlock()
	for _, formerHolder = range k.holders {
		k.ensure(formerHolder.Context().Err() != nil, "a lock has one holder", formerHolder.Token(), lock.Token())
		k.ensure(formerHolder.Token() < lock.Token(), "tokens grow", formerHolder.Token(), lock.Token())
	}
	k.holders = append(k.holders, lock)
	if !calledAt.IsZero() {
		overtakenBy := k.calledAt.Sub(calledAt)
		k.ensure(!k.beforeFault() || overtakenBy < 10*k.roundTrip, "callers get the lock in the order of arrival", overtakenBy)
		k.calledAt = calledAt
	}
	return formerHolder
}

// writeIfHeld runs a transaction over both groups, which takes effect only if the lock is still held.
func (l *ledger) writeIfHeld(c *client.Client, lock *client.Lock) error {
	return c.Update(l.t.Context(), func(tx *client.Tx) error {
		tx.Require(lock.Held())
		for _, tag := range l.tags {
			tx.Put("fenced"+tag, nil)
		}
		return nil
	})
}

// checkDeletedLock repeatedly clears the keys of a held lock. The TTL is so long that the holder cannot find out
// through a renewal.
func (l *ledger) checkDeletedLock() {
	c, ctx, name := l.clientAt("10.3.5.1"), l.t.Context(), "cleared"+l.key
	l.every(5*callInterval, func() {
		lock, err := c.Lock(ctx, name, client.LockTTL(time.Hour))
		if !l.ensure(err == nil, "Lock waits through faults", err) {
			return
		}
		time.Sleep(callInterval)
		_, err = c.Clear(ctx, client.Prefix(name))
		limit := 5 * l.roundTrip
		if time.Now().Add(limit).After(l.firstFaultAt) {
			limit = recoveryMax
		}
		l.ensure(endsWithin(lock, limit), "a holder learns at once that its key is gone", limit, err)
		err = lock.Unlock(ctx)
		l.ensure(errors.Is(err, client.ErrNotHeld), "Unlock reports a lost lock", err)
	})
}

// checkLockExpiry acquires a lock. The returned function cuts the holder off until the lock expires, and has another
// caller acquire it.
func (l *ledger) checkLockExpiry(ip string, ttl time.Duration) (run func()) {
	c, name := l.clientAt(ip+"0"), ip+l.key
	oldLock, err := l.clientAt(ip).Lock(l.t.Context(), name, client.LockTTL(ttl))
	mustSucceed(l.t, err)
	ended := make(chan time.Time, 1)
	context.AfterFunc(oldLock.Context(), func() { ended <- time.Now() })
	return func() {
		cutOff(l.Cluster, ip)
		ctx, cancel := context.WithTimeout(l.t.Context(), 2*recoveryMax)
		defer cancel()
		newLock, err := c.Lock(ctx, name, client.LockTTL(time.Hour))
		if !l.ensure(err == nil, "a lock that is not renewed expires", err) ||
			!l.ensure(len(ended) > 0, "a lock has one holder", oldLock.Token(), newLock.Token()) {
			return
		}
		margin := time.Since(<-ended)
		l.ensure(margin >= ttl/5, "Context ends a fifth of the TTL before the lock expires", margin, ttl)
		l.ensure(errors.Is(oldLock.Err(), client.ErrNotHeld), "Err reports that the lock has expired", oldLock.Err())
		l.ensure(oldLock.Token() < newLock.Token(), "tokens grow", oldLock.Token(), newLock.Token())
		err = l.writeIfHeld(c, oldLock)
		l.ensure(errors.Is(err, client.ErrConditionFailed), "Held is false after the lock has expired", err)
		err = errors.Join(l.writeIfHeld(c, newLock), newLock.Unlock(ctx))
		l.ensure(err == nil, "Held is true for the holder", err)
	}
}

// checkWakeUps queues several callers for a lock. The returned function passes the lock on, before and during the first
// fault. The last caller must not scan the queue until its turn.
func (l *ledger) checkWakeUps() (run func()) {
	var scans atomic.Int64
	c, lastCaller := l.clientAt("10.3.7.1"), clientAt(l.t, l.Cluster, "10.3.7.2", client.Options{}, countRequests[*flotillav1.Op_Scan](&scans))
	callers := []*client.Client{c, c, c, lastCaller}
	holders := make(chan *client.Lock, len(callers))
	for _, c := range callers {
		l.clients.Go(func() {
			ctx, cancel := context.WithTimeout(l.t.Context(), 4*recoveryMax)
			defer cancel()
			lock, err := c.Lock(ctx, "queue"+l.key, client.LockTTL(time.Hour))
			l.ensure(err == nil, "a release wakes the next waiter", err)
			holders <- lock
		})
		time.Sleep(2*callInterval + 5*l.roundTrip)
	}
	scans.Store(0)
	return func() {
		for _, c := range callers {
			lock := <-holders
			if lock == nil {
				return
			}
			time.Sleep(6*callInterval + 20*l.delay)
			l.ensure((scans.Load() > 0) == (c == lastCaller), "a release wakes only the next waiter", scans.Load())
			err := lock.Unlock(l.t.Context())
			l.ensure(err == nil, "a lock outlasts an outage of half its TTL", err)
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
