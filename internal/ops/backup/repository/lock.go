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

// ErrInUse: another process has the lock.
var ErrInUse = errors.New("in use")

const (
	locks   = "locks"
	backups = "backup" // the purpose of the lock that allows to use and to remove existing pieces
)

// A lock is a file that its holder writes anew while it lives. Whether the holder lives is judged by
// the times of the files alone, which are those of one clock, that of the server. Only a process on
// the same machine is asked for directly.
const (
	lockLife     = 3 * time.Minute  // a lock that is older than the newest by this has no holder
	lockLifeElse = time.Minute      // likewise for purposes other than backups
	lockParts    = 9                // a lock is refreshed so often in its life
	lockTries    = 3                // two that begin at once refuse each other, and try again
	lockPause    = time.Second      // before that, on average
	unlockTime   = 10 * time.Second // to remove the lock
)

// lock is a lock that this process holds.
type lock struct {
	purpose string
	path    string
	data    []byte
	life    time.Duration
	since   atomic.Int64          // Unix time before the last refresh that succeeded. The monotonic clock stops while a machine sleeps
	failed  atomic.Pointer[error] // of the last refresh, if that did not succeed
	held    context.Context       // ends when another process may have the lock
	lose    context.CancelFunc
	stop    context.CancelFunc
	ended   chan struct{} // closed when it is no longer refreshed
}

func (l *lock) refreshEvery() time.Duration { return l.life / lockParts }

// trust is how long the holder relies on the lock if it cannot refresh it. The rest of its life is for
// what it has asked the server to do until then.
func (l *lock) trust() time.Duration { return l.life - 2*l.refreshEvery() }

func (l *lock) isLost() bool {
	return l.held.Err() != nil || time.Now().Unix()-l.since.Load() > int64(l.trust()/time.Second)
}

// holder is the content of a lock.
type holder struct {
	Host    string    `json:"host"`
	PID     int       `json:"pid"`
	Since   time.Time `json:"since"`
	Life    int       `json:"life,omitempty"`    // in seconds; 0: lockLife
	Process string    `json:"process,omitempty"` // see processName
}

func (h holder) life() time.Duration {
	if h.Life <= 0 {
		return lockLife
	}
	return min(time.Duration(h.Life)*time.Second, lockLife)
}

// Lock makes this process the only one that makes backups. It returns ErrInUse if another one does,
// with its host and process. If that was killed, its lock ends after 3 minutes, or at once if it ran on
// this machine. Records must be saved before unlock is called.
func (r *Repository) Lock(ctx context.Context) (unlock func(), err error) {
	unlock, err = r.LockAs(ctx, backups, nil)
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

// LockAs is a lock for another purpose, for example that only one archive runs. It does not exclude
// backups. If another process seems to have the lock, it calls waits, which may be nil. Then it waits until the
// lock is refreshed, and returns ErrInUse, or until it ends, which takes a minute at most.
func (r *Repository) LockAs(ctx context.Context, purpose string, waits func(error)) (unlock func(), err error) {
	if !namePattern.MatchString(purpose) {
		return nil, fmt.Errorf("purpose of a lock %.140q: want letters and digits", purpose)
	}
	l, err := r.tryLock(ctx, purpose)
	var found file // of the holder
	for try := 1; ; {
		var other *inUseError
		if !errors.As(err, &other) {
			break
		}
		same := other.lock.path == found.path
		if same && other.lock.modified.After(found.modified) { // it lives
			return nil, err
		}
		if !same || purpose == backups {
			try++
			if try > lockTries {
				return nil, err
			}
			found = other.lock
			if waits != nil {
				waits(err)
				waits = nil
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
	l := &lock{purpose: purpose, path: path.Join(locks, purpose, randomHex(16)), life: lockLifeElse, ended: make(chan struct{})}
	if purpose == backups {
		l.life = lockLife
	}
	text, err := encodeText(l.path, holder{Host: host, PID: os.Getpid(), Since: time.Now().UTC().Truncate(time.Second),
		Life: int(l.life / time.Second), Process: processName()})
	if err != nil {
		return nil, err
	}
	l.data = r.keys.seal(l.path, text)
	l.held, l.lose = context.WithCancel(context.WithoutCancel(ctx))
	if err := r.touch(ctx, l, l.trust()); err != nil {
		l.lose()
		r.drop(ctx, l) // it may be there nevertheless
		return nil, r.failed(l.path, err)
	}
	if err := r.findOther(ctx, l); err != nil {
		l.lose()
		r.drop(ctx, l)
		return nil, err
	}
	var refreshing context.Context
	refreshing, l.stop = context.WithCancel(context.WithoutCancel(ctx))
	go r.refresh(refreshing, l)
	return l, nil
}

// touch writes the lock's file, which shows that its holder lives.
func (r *Repository) touch(ctx context.Context, l *lock, timeout time.Duration) error {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	began := time.Now().Unix()
	err := r.files.put(ctx, l.path, l.data, true)
	if err == nil {
		l.since.Store(began)
		l.failed.Store(nil)
	} else {
		l.failed.Store(&err)
	}
	return err
}

func (r *Repository) refresh(ctx context.Context, l *lock) {
	defer close(l.ended)
	ticker := time.NewTicker(l.refreshEvery())
	defer ticker.Stop()
	for {
		select {
		case <-ticker.C:
		case <-ctx.Done():
			return
		}
		left := l.trust() - time.Duration(time.Now().Unix()-l.since.Load())*time.Second
		if l.isLost() || left <= 0 { // maybe another process has it now
			l.lose()
			return
		}
		_ = r.touch(ctx, l, left) // isLost tells
	}
}

// putLocked stores a file, and gives up when a lock is lost. So nothing is stored after another process has
// got it.
func (r *Repository) putLocked(ctx context.Context, name string, data []byte, replace bool) error {
	locked, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	r.mu.Lock()
	for _, l := range r.locks {
		defer context.AfterFunc(l.held, func() { cancel(r.lostError(l)) })()
	}
	r.mu.Unlock()
	err := r.files.put(locked, name, data, replace)
	if err != nil && ctx.Err() == nil && locked.Err() != nil {
		return context.Cause(locked)
	}
	return err
}

// Holds reports whether this Repository has the lock for a purpose.
func (r *Repository) Holds(purpose string) bool {
	l := r.held(purpose)
	return l != nil && !l.isLost()
}

// inUseError is ErrInUse with the file of the lock.
type inUseError struct {
	text string
	lock file
}

func (e *inUseError) Error() string { return e.text }
func (e *inUseError) Unwrap() error { return ErrInUse }

// findOther returns an inUseError if another process holds the lock. It removes locks that have no holder.
func (r *Repository) findOther(ctx context.Context, l *lock) error {
	now, others, err := r.lockFiles(ctx, l)
	if err != nil {
		return err
	}
	mayRemove := true
	for _, other := range others {
		if age := now.Sub(other.modified); age < lockLife && other.bytes > 0 { // an empty one was left by drop
			h, about := r.holderOf(ctx, other.path)
			if left := h.life() - max(age, 0); left > 0 && !isGone(h.Process) {
				return &inUseError{fmt.Sprintf("%s: %v: another %s is running%s. If it was killed, its lock ends in %s", r.dest, ErrInUse, l.purpose,
					about, left.Round(time.Second)), other}
			}
		}
		mayRemove = mayRemove && r.files.remove(ctx, other.path) == nil
	}
	return nil
}

// lockFiles returns the server's time when l was last refreshed, and the other locks for its purpose.
func (r *Repository) lockFiles(ctx context.Context, l *lock) (now time.Time, others []file, err error) {
	folder := path.Join(locks, l.purpose)
	for f, err := range r.files.list(ctx, folder, "") {
		switch {
		case err != nil:
			return now, nil, r.failed(folder, err)
		case f.path == l.path:
			now = f.modified
		case lockPattern.MatchString(f.path):
			others = append(others, f)
		}
	}
	if now.IsZero() {
		return now, nil, r.failed(l.path, fmt.Errorf("%w: it was stored just now", ErrMissing))
	}
	return now, others, nil
}

// holderOf says who holds a lock, as far as its file tells.
func (r *Repository) holderOf(ctx context.Context, file string) (h holder, about string) {
	text, err := r.text(ctx, file)
	if err != nil || json.Unmarshal(firstLine(text), &h) != nil {
		return holder{}, ""
	}
	return h, fmt.Sprintf(" on %.100q since %s (process %d)", h.Host, h.Since.Format(time.RFC3339), h.PID)
}

func (r *Repository) unlock(ctx context.Context, l *lock) {
	if l.purpose == backups {
		r.setIndex(nil)
	}
	l.stop()
	<-l.ended
	r.drop(ctx, l)
	r.mu.Lock()
	defer r.mu.Unlock()
	delete(r.locks, l.purpose)
}

// drop removes a lock, even if ctx has ended. Who may only write empties it. If that fails too, it ends by itself.
func (r *Repository) drop(ctx context.Context, l *lock) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), unlockTime)
	defer cancel()
	if err := r.files.remove(ctx, l.path); err != nil {
		_ = r.files.put(ctx, l.path, nil, true)
	}
}

// held returns the lock for a purpose, or nil.
func (r *Repository) held(purpose string) *lock {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.locks[purpose]
}

// stillLocked returns an error if a lock was lost, because it could not be refreshed for too long.
func (r *Repository) stillLocked() error {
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
	why := ""
	if err := l.failed.Load(); err != nil {
		why = fmt.Sprintf(" (%v)", *err)
	}
	return awayError{fmt.Errorf("%s: the lock of this %s could not be refreshed for %s%s, others may have it now: %w", r.dest, l.purpose, l.trust().Round(time.Second), why, ErrInUse)}
}
