package repository

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path"
	"sync"
	"sync/atomic"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/tick"
)

// ErrInUse means that another process holds the lock.
var ErrInUse = errors.New("in use")

const (
	locksFolder = "locks"
	// backupPurpose is the purpose of the backup lock. That is the main lock, whose holder may reuse and remove
	// existing pieces.
	backupPurpose = "backup"
)

// A lock is a file that its holder rewrites periodically. Expiry is judged only by modification times, which all come
// from the server's clock. If the holder is on the same machine, its process is also checked directly.
const (
	// backupLockLifetime is how long after its last refresh the backup lock expires.
	backupLockLifetime = 3 * time.Minute
	// otherLockLifetime is the lifetime of all other locks.
	otherLockLifetime = time.Minute
	// refreshesPerLifetime is how many times a lock is refreshed within its lifetime.
	refreshesPerLifetime = 9
	// lockTries limits the attempts to get a lock. Two processes that start at once see each other's file, and both
	// retry.
	lockTries = 3
	// lockPause is the average delay between attempts.
	lockPause = time.Second
	// unlockTimeout is the timeout for removing a lock.
	unlockTimeout = 10 * time.Second
)

// lock is a lock that this process holds.
type lock struct {
	purpose  string
	path     string
	data     []byte
	lifetime time.Duration
	// acquiredAt is when this process knew that no other one holds the lock.
	acquiredAt time.Time
	// refreshedAt is the Unix time at which the last successful refresh started. It uses the wall clock, because the
	// monotonic clock stops while a machine is suspended.
	refreshedAt atomic.Int64
	// refreshErr is the error of the last refresh, or nil.
	refreshErr atomic.Pointer[error]
	// heldCtx is canceled once another process may have taken the lock.
	heldCtx        context.Context
	markLost       context.CancelFunc
	stopRefreshing context.CancelFunc
	// refreshDone is closed when refreshing has stopped.
	refreshDone chan struct{}
}

func (l *lock) refreshEvery() time.Duration { return l.lifetime / refreshesPerLifetime }

// safePeriod returns how long the holder may rely on the lock without a refresh. The rest of the lifetime lets its
// requests in flight finish.
func (l *lock) safePeriod() time.Duration { return l.lifetime - 2*l.refreshEvery() }

func (l *lock) isLost() bool {
	return l.heldCtx.Err() != nil || time.Now().Unix()-l.refreshedAt.Load() > int64(l.safePeriod()/time.Second)
}

// holder is the content of a lock.
type holder struct {
	Host  string    `json:"host"`
	PID   int       `json:"pid"`
	Since time.Time `json:"since"`
	// LifetimeSeconds is the lock's lifetime in seconds. 0 means backupLockLifetime.
	LifetimeSeconds int `json:"life,omitempty"`
	// Process identifies the holder's process, so that others on its machine can tell whether it has exited. See
	// processName.
	Process string `json:"process,omitempty"`
}

func (h holder) lifetime() time.Duration {
	if h.LifetimeSeconds <= 0 {
		return backupLockLifetime
	}
	return min(time.Duration(h.LifetimeSeconds)*time.Second, backupLockLifetime)
}

// Lock acquires the backup lock. If another process holds it, Lock returns ErrInUse with that process's host and ID.
// The lock of a killed process expires after 3 minutes, or at once if the process ran on this machine. Records must be
// saved before unlock is called.
func (r *Repository) Lock(ctx context.Context) (unlock func(), err error) {
	unlock, err = r.LockAs(ctx, backupPurpose, nil)
	if err != nil {
		return nil, err
	}
	known, err := r.loadIndex(ctx)
	if err != nil {
		unlock()
		return nil, err
	}
	r.setIndex(known)
	return unlock, nil
}

// LockAs acquires the lock for a purpose, such as running an archive. Locks for different purposes are independent. If
// another process seems to hold the lock, LockAs calls onWait, unless that is nil. It then waits for the lock to
// expire, which takes at most a minute. If the holder refreshes the lock meanwhile, LockAs returns ErrInUse. It does not
// wait for the backup lock to expire, but gives up after lockTries attempts.
func (r *Repository) LockAs(ctx context.Context, purpose string, onWait func(error)) (unlock func(), err error) {
	if !namePattern.MatchString(purpose) {
		return nil, fmt.Errorf("purpose of a lock %.140q: want letters and digits", purpose)
	}
	l, err := r.tryLock(ctx, purpose)
	// holderFile is the holder's lock file as seen in an earlier attempt.
	var holderFile file
	for attempt := 1; ; {
		var inUse *inUseError
		if !errors.As(err, &inUse) {
			break
		}
		isSameHolder := inUse.lock.path == holderFile.path
		if isSameHolder && inUse.lock.modified.After(holderFile.modified) {
			// The holder has refreshed the lock, so it is alive.
			return nil, err
		}
		if !isSameHolder || purpose == backupPurpose {
			attempt++
			if attempt > lockTries {
				return nil, err
			}
			holderFile = inUse.lock
			if onWait != nil {
				onWait(err)
				onWait = nil
			}
		}
		if err := tick.Sleep(ctx, rand.N(2*lockPause)); err != nil {
			return nil, err
		}
		l, err = r.tryLock(ctx, purpose)
	}
	if err != nil {
		return nil, err
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.locks[purpose] = l
	return sync.OnceFunc(func() { r.unlock(ctx, l) }), nil
}

func (r *Repository) tryLock(ctx context.Context, purpose string) (*lock, error) {
	host, _ := os.Hostname()
	l := &lock{purpose: purpose, path: path.Join(locksFolder, purpose, randomHex(16)), lifetime: otherLockLifetime, refreshDone: make(chan struct{})}
	if purpose == backupPurpose {
		l.lifetime = backupLockLifetime
	}
	text, err := encodeText(l.path, holder{Host: host, PID: os.Getpid(), Since: time.Now().UTC().Truncate(time.Second),
		LifetimeSeconds: int(l.lifetime / time.Second), Process: processName()})
	if err != nil {
		return nil, err
	}
	l.data = r.keys.seal(l.path, text)
	l.heldCtx, l.markLost = context.WithCancel(context.WithoutCancel(ctx))
	if err := r.touch(ctx, l, l.safePeriod()); err != nil {
		l.markLost()
		// The file may have been written despite the error.
		r.removeLockFile(ctx, l)
		return nil, r.fileError(l.path, err)
	}
	if err := r.checkNoOtherHolder(ctx, l); err != nil {
		l.markLost()
		r.removeLockFile(ctx, l)
		return nil, err
	}
	l.acquiredAt = time.Now()
	var refreshCtx context.Context
	refreshCtx, l.stopRefreshing = context.WithCancel(context.WithoutCancel(ctx))
	go r.refresh(refreshCtx, l)
	return l, nil
}

// touch rewrites the lock file, to show that its holder is alive.
func (r *Repository) touch(ctx context.Context, l *lock, timeout time.Duration) error {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	began := time.Now().Unix()
	err := r.put(ctx, l.path, l.data, true /* replace */)
	if err == nil {
		l.refreshedAt.Store(began)
		l.refreshErr.Store(nil)
	} else {
		l.refreshErr.Store(&err)
	}
	return err
}

func (r *Repository) refresh(ctx context.Context, l *lock) {
	defer close(l.refreshDone)
	ticker := time.NewTicker(l.refreshEvery())
	defer ticker.Stop()
	for {
		select {
		case <-ticker.C:
		case <-ctx.Done():
			return
		}
		timeLeft := l.safePeriod() - time.Duration(time.Now().Unix()-l.refreshedAt.Load())*time.Second
		if l.isLost() || timeLeft <= 0 {
			// Another process may have taken the lock.
			l.markLost()
			return
		}
		// If refreshes keep failing, isLost becomes true.
		_ = r.touch(ctx, l, timeLeft)
	}
}

// putLocked stores a file, but aborts if any held lock is lost. So nothing is stored after another process has taken
// the lock.
func (r *Repository) putLocked(ctx context.Context, name string, data []byte, replace bool) error {
	lockCtx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	r.mu.Lock()
	for _, l := range r.locks {
		defer context.AfterFunc(l.heldCtx, func() { cancel(r.lostError(l)) })()
	}
	r.mu.Unlock()
	err := r.put(lockCtx, name, data, replace)
	if err != nil && ctx.Err() == nil && lockCtx.Err() != nil {
		return context.Cause(lockCtx)
	}
	return err
}

// Holds reports whether this Repository has the lock for a purpose.
func (r *Repository) Holds(purpose string) bool {
	l := r.heldLock(purpose)
	return l != nil && !l.isLost()
}

// inUseError is ErrInUse with the file of the lock.
type inUseError struct {
	text string
	lock file
}

func (e *inUseError) Error() string { return e.text }
func (e *inUseError) Unwrap() error { return ErrInUse }

// checkNoOtherHolder returns an inUseError if another process holds the lock. It removes locks that have no holder.
func (r *Repository) checkNoOtherHolder(ctx context.Context, l *lock) error {
	now, others, err := r.lockFiles(ctx, l)
	if err != nil {
		return err
	}
	mayRemove := true
	for _, other := range others {
		// An empty file is a lock that Repository.removeLockFile has released.
		if age := now.Sub(other.modified); age < backupLockLifetime && other.bytes > 0 {
			h, description := r.holderOf(ctx, other.path)
			if timeLeft := h.lifetime() - max(age, 0); timeLeft > 0 && !isGone(h.Process) {
				return &inUseError{fmt.Sprintf("%s: %v: another %s is running%s. If it was killed, its lock ends in %s", r.dest, ErrInUse, l.purpose,
					description, timeLeft.Round(time.Second)), other}
			}
		}
		mayRemove = mayRemove && r.files.remove(ctx, other.path) == nil
	}
	return nil
}

// lockFiles returns the server's time when l was last refreshed, and the other locks for its purpose.
func (r *Repository) lockFiles(ctx context.Context, l *lock) (now time.Time, others []file, err error) {
	folder := path.Join(locksFolder, l.purpose)
	for f, err := range r.files.list(ctx, folder, "") {
		switch {
		case err != nil:
			return now, nil, r.fileError(folder, err)
		case f.path == l.path:
			now = f.modified
		case lockPattern.MatchString(f.path):
			others = append(others, f)
		}
	}
	if now.IsZero() {
		return now, nil, r.fileError(l.path, fmt.Errorf("%w: it was stored just now", ErrMissing))
	}
	return now, others, nil
}

// holderOf reads a lock file, and describes its holder. It returns zero values if the file cannot be read.
func (r *Repository) holderOf(ctx context.Context, file string) (h holder, description string) {
	text, err := r.readText(ctx, file)
	if err != nil || json.Unmarshal(firstLine(text), &h) != nil {
		return holder{}, ""
	}
	return h, fmt.Sprintf(" on %.100q since %s (process %d)", h.Host, h.Since.Format(time.RFC3339), h.PID)
}

func (r *Repository) unlock(ctx context.Context, l *lock) {
	if l.purpose == backupPurpose {
		r.setIndex(nil)
	}
	l.stopRefreshing()
	<-l.refreshDone
	r.removeLockFile(ctx, l)
	r.mu.Lock()
	defer r.mu.Unlock()
	delete(r.locks, l.purpose)
}

// removeLockFile removes a lock file, even if ctx has ended. If the file cannot be deleted, it empties it. If that
// fails too, the lock eventually expires.
func (r *Repository) removeLockFile(ctx context.Context, l *lock) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), unlockTimeout)
	defer cancel()
	if err := r.files.remove(ctx, l.path); err != nil {
		_ = r.put(ctx, l.path, nil, true /* replace */)
	}
}

// heldLock returns the lock for a purpose, or nil.
func (r *Repository) heldLock(purpose string) *lock {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.locks[purpose]
}

// checkLocksHeld returns an error if a lock was lost, because it could not be refreshed for too long.
func (r *Repository) checkLocksHeld() error {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, l := range r.locks {
		if l.isLost() {
			return r.lostError(l)
		}
	}
	return nil
}

func (r *Repository) lostError(l *lock) error {
	detail := ""
	if err := l.refreshErr.Load(); err != nil {
		detail = fmt.Sprintf(" (%v)", *err)
	}
	return unavailableError{fmt.Errorf("%s: the lock of this %s could not be refreshed for %s%s, others may have it now: %w", r.dest, l.purpose, l.safePeriod().Round(time.Second), detail, ErrInUse)}
}
