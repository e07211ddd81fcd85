package client

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/backoff"
	"github.com/flotilla-kv/flotilla/internal/base/tick"
	"github.com/flotilla-kv/flotilla/internal/keys/lockqueue"
)

// LockOption sets the TTL or the value of a lock.
type LockOption func(*lockSpec)

type lockSpec struct {
	name       string
	ttl        time.Duration
	value      []byte
	shouldWait bool
	// hasTTL is true if ttl comes from an option.
	hasTTL bool
}

// unlockGrace is how long Unlock continues after its context has ended. It also applies to a claim, the write with
// which the first waiter in the queue marks itself as the holder.
const unlockGrace = time.Second

// lockPauses is the backoff after a failed request for a lock.
var lockPauses = backoff.Backoff{First: 10 * time.Millisecond, Max: 250 * time.Millisecond}

// lockFailureAgeMax is how long a failed attempt explains a timeout of Lock. It covers a pause and the beginning of the next attempt.
const lockFailureAgeMax = time.Second

// LockTTL sets how long others have to wait if the holder dies. The default is 10 s, and the minimum 100 ms.
//
// The client renews a lock after a quarter of its TTL. It gives the lock up if four fifths of the TTL pass without a
// successful renewal. So a lock outlasts an outage of half its TTL. With a TTL below 5 s, the lock may be lost when a
// node fails.
func LockTTL(ttl time.Duration) LockOption {
	return func(s *lockSpec) { s.ttl, s.hasTTL = ttl, true }
}

// LockValue sets what Client.Holder tells others about the holder, such as its address. The limit is 4 KiB.
func LockValue(value []byte) LockOption { return func(s *lockSpec) { s.value = value } }

// Lock is an acquired named lock. The client renews it until Unlock. It is advisory: it locks no key, and excludes only
// callers that ask for the same name. All methods are safe for concurrent use.
//
// A lock cannot stop a former holder. A process may be paused after it has checked Context, and write long after
// another process has acquired the lock. Only a check at the receiver protects a write: use Held for keys of the
// cluster, and Token for anything else.
type Lock struct {
	lease
	spec lockSpec
	// key is the unique key of this lock's place, which is its entry in the queue.
	key   string
	token uint64

	// version is the latest known version of the entry's key. Only the method renew changes it.
	version uint64
	// claimed is set just before the client sends the write that marks this lock's entry as the holder.
	claimed atomic.Bool

	// unlockCalls counts the calls of Unlock.
	unlockCalls atomic.Int64
	// keyWasMissing is true if the first call of Unlock found the key missing.
	keyWasMissing atomic.Bool
}

var (
	errUnlocked    = fmt.Errorf("%w: it was unlocked", ErrNotHeld)
	errLockLapsed  = fmt.Errorf("%w: it was not renewed in time", ErrNotHeld)
	errLockDeleted = fmt.Errorf("%w: its key has expired or was deleted", ErrNotHeld)
	errLockClosed  = fmt.Errorf("%w: %w", ErrNotHeld, ErrClosed)
)

// Lock waits until it has the lock with the given name, or until ctx ends. Callers get the lock in the order of their
// arrival, and a release wakes only the next one. The lock is not reentrant.
//
// ctx limits the wait, but not how long the lock is held. Once the client has reached its cluster, Options.Timeout does
// not limit the wait, and Lock also waits through outages and quarantines. The lock lasts until Unlock, or until it
// cannot be renewed; see Lock.Context. Client.Close does not release it, but lets it expire.
//
// If ctx ends just as the caller's turn comes, Lock may still succeed up to a second later. So look at the error, not at
// ctx, to decide whether to call Unlock. A failure may come up to two seconds after ctx has ended, because Lock first
// tries to leave the queue.
//
// If the disks are full, Lock fails with ErrNoSpace. Holders and waiters keep their places, and the lock still passes on.
//
// To elect a leader, let all candidates call Lock. The holder leads, and the others find it with Client.Holder.
//
// Each holder or waiter has a key that begins with the lock's name, in the shard to which the name hashes. The key
// that equals the name is not used, so a lock may have the name of the key that it guards. A Mirror omits lock keys,
// but Scan, Watch and Clear treat them like any others. If they are deleted, the holder loses the lock, and the
// waiters queue up again.
func (c *Client) Lock(ctx context.Context, name string, options ...LockOption) (*Lock, error) {
	return c.lock(ctx, lockSpec{name: name, shouldWait: true}, options)
}

// TryLock is like Lock, but fails with ErrLocked if it would have to wait for another caller. It does not wait through
// outages either: Options.Timeout applies.
func (c *Client) TryLock(ctx context.Context, name string, options ...LockOption) (*Lock, error) {
	ctx, cancel := c.withDefaultTimeout(ctx)
	defer cancel()
	return c.lock(ctx, lockSpec{name: name}, options)
}

func (c *Client) lock(ctx context.Context, spec lockSpec, options []LockOption) (*Lock, error) {
	c.mistakeLog.warn("Lock", spec.apply(options)...)
	err := spec.check()
	if err == nil {
		_, err = c.WaitMap(ctx)
	}
	var failure error
	var failedAt time.Time
	for tries := 0; err == nil; tries++ {
		var l *Lock
		l, err = c.acquire(ctx, spec)
		if err == nil {
			return l, nil
		}
		if ctx.Err() == nil && isTransient(err) {
			failure, failedAt = err, time.Now()
			err = tick.Sleep(ctx, lockPauses.Jittered(tries, c.options.Rand()))
		}
	}
	if ctx.Err() != nil && errors.Is(failure, errQuarantined) && time.Since(failedAt) < lockFailureAgeMax {
		// In an outage a request times out and gives the reason. Here each request has failed at once.
		err = interruptedError(ctx.Err(), failure.Error(), failure)
	}
	if unknown, ok := errors.AsType[*UnknownOutcomeError](err); ok {
		// The caller need not resolve the outcome: if a queue entry was created, it expires.
		err = unknown.Cause
	}
	return nil, fmt.Errorf("lock %q: %w", clip(spec.name), err)
}

// apply sets the defaults, and then the options.
func (s *lockSpec) apply(options []LockOption) (ms mistakes) {
	s.ttl = leaseTTLDefault
	for _, o := range options {
		if o == nil {
			ms = append(ms, nilOption)
			continue
		}
		old := *s
		o(s)
		ms.addIf(old.hasTTL && s.ttl != old.ttl, "LockTTL"+isRepeated)
		ms.addIf(old.value != nil && string(s.value) != string(old.value), "LockValue"+isRepeated)
	}
	return ms
}

func (s *lockSpec) check() error {
	if err := checkLeaseTTL(s.ttl); err != nil {
		return err
	}
	if len(s.value) > lockqueue.ValueBytesMax {
		return fmt.Errorf("%w: the value has %d bytes, the limit is %d", ErrInvalid, len(s.value), lockqueue.ValueBytesMax)
	}
	_, err := queuePrefix(s.name)
	return err
}

// isTransient reports whether an error may go away if the call is retried.
func isTransient(err error) bool {
	if unknown, ok := errors.AsType[*UnknownOutcomeError](err); ok {
		return !errors.Is(unknown.Cause, ErrClosed)
	}
	permanentErrors := []error{ErrClosed, ErrInvalid, ErrDenied, ErrNoSpace, ErrOtherCluster, ErrInternal, ErrLocked}
	return !slices.ContainsFunc(permanentErrors, func(target error) bool { return errors.Is(err, target) })
}

// Token returns the fencing token. It is greater than that of every earlier holder of this lock, and never 0. Send it
// with each write to another system, and let that system refuse a token that is lower than one it has seen.
//
// Tokens keep rising after a restore, and after a recovery that has lost writes. They then
// continue from a number that the cluster derives from its clocks.
func (l *Lock) Token() uint64 { return l.token }

// Held returns a condition for Txn.If and Tx.Require, in the lock's database. It is true if the holder still has the
// lock at the time when the transaction takes effect, whatever any clock says.
func (l *Lock) Held() Compare { return Exists(l.key).Fence() }

// Context returns a context for the work that needs the lock. It ends at Unlock, at Client.Close, or a fifth of the TTL
// before the lock can expire. context.Cause then returns the same error as Err. The context has the values of the one
// given to Client.Lock, but is not cancelled with it.
//
// It also ends if the lock's key is deleted, for example by Clear. The client watches the key once it has held the lock
// for 50 ms, so it normally notices a deletion within milliseconds. It needs half a second if it has to poll: with
// more than 256 held locks, or if no watch is available. An unresponsive watch adds 4 s. Another
// caller may acquire the lock in that time.
//
// The context's methods Err and Done check the clock. So a process that was paused learns at once that it has lost the
// lock. A context that is derived from this one ends slightly later.
func (l *Lock) Context() context.Context { return leaseContext{l.ctx, &l.lease} }

// Err returns nil while the lock is held, which it checks against the clock. Afterwards the error matches ErrNotHeld
// and gives the reason. A lock that has ended is never held again.
func (l *Lock) Err() error { return l.cause() }

// renew extends the TTL of the lock's key.
func (l *Lock) renew() error {
	isClaimed := l.claimed.Load()
	condition := IfPresent()
	if !isClaimed { // The write that marks the entry as the holder may overtake this one, and must not be undone.
		condition = IfVersion(l.version)
	}
	version, err := l.writePlace(l.ctx, isClaimed, condition)
	l.version = max(l.version, version)
	return err
}

// Unlock cancels Context, and then passes the lock to the next waiter. It keeps trying for a second after ctx has
// ended, so that a deferred call also works while the program shuts down. It may be called more than once.
//
// The error matches ErrNotHeld if the lock had already been lost: its context had ended, or its key was gone. Another
// caller may have held it since. If a response is lost, Unlock cannot tell whether the key was already gone, and
// assumes that it was not. After any other error the lock expires by itself.
func (l *Lock) Unlock(ctx context.Context) error {
	l.checkExpiry()
	l.end(errUnlocked)
	l.unlockCalls.Add(1)
	missing, err := l.leaveQueue(ctx)
	// If Unlock was called more than once, another call may have deleted the key.
	if missing && l.unlockCalls.Load() == 1 {
		l.keyWasMissing.Store(true)
	}
	if cause := context.Cause(l.ctx); cause != errUnlocked {
		err = cause
	} else if l.keyWasMissing.Load() {
		err = errLockDeleted
	}
	if err != nil {
		return fmt.Errorf("unlock %q: %w", clip(l.spec.name), err)
	}
	return nil
}

// leaveQueue deletes the lock's key, and is idempotent. missing is true if the key was already gone, and no attempt of
// this call can have deleted it.
func (l *Lock) leaveQueue(ctx context.Context) (missing bool, err error) {
	ctx, stop := l.client.withDefaultTimeout(ctx)
	defer stop()
	ctx, cancel := withGrace(ctx, unlockGrace)
	defer cancel()
	for tries, outcomesKnown := 0, true; ; tries++ {
		result, err := l.client.Delete(ctx, l.key)
		if err == nil {
			return outcomesKnown && !result.Existed, nil
		}
		outcomesKnown = outcomesKnown && !errors.Is(err, ErrUnknownOutcome)
		if !isTransient(err) || tick.Sleep(ctx, lockPauses.Delay(tries)) != nil {
			return false, err
		}
	}
}
