package backup

import (
	"context"
	"errors"
	"sync/atomic"
	"time"

	"github.com/flotilla-kv/flotilla/internal/backup/repository"
	"github.com/flotilla-kv/flotilla/internal/base/tick"
)

// lockRetryEvery is how often an archive tries to get the backup lock while another process holds it.
const lockRetryEvery = 30 * time.Second

// stateLock holds the repository's backup lock for an archive (a continuous backup) while it copies a state, the snapshot
// of a Raft group, and until a saved record refers to that state. The lock lets the copy reuse pieces (chunks of data)
// that are already stored, and take any time. At other times the archive leaves the lock to backups. A nil *stateLock does
// nothing, because the caller of Create holds the lock itself.
type stateLock struct {
	repo *repository.Repository
	// copies counts the copies of states that have begun.
	copies atomic.Int64

	// turn is a semaphore that guards the fields below. It is held while the lock is acquired or released.
	turn chan struct{}
	// unlock is nil while the lock is not held.
	unlock func()
	// refusedAt is when another process last had the lock.
	refusedAt time.Time
}

func newStateLock(repo *repository.Repository) *stateLock {
	return &stateLock{repo: repo, turn: make(chan struct{}, 1)}
}

// try acquires the lock, unless another process has it, or had it less than lockRetryEvery ago.
func (l *stateLock) try(ctx context.Context) (isHeld bool, err error) {
	l.turn <- struct{}{}
	defer func() { <-l.turn }()
	if l.unlock == nil && time.Since(l.refusedAt) >= lockRetryEvery {
		l.unlock, err = l.repo.Lock(ctx)
		if errors.Is(err, repository.ErrInUse) {
			l.refusedAt = time.Now()
			return false, nil
		}
	}
	return l.unlock != nil, err
}

// await returns when the lock is held, or with an error.
func (l *stateLock) await(ctx context.Context) error {
	for {
		if isHeld, err := l.try(ctx); isHeld || err != nil {
			return err
		}
		if err := tick.Sleep(ctx, lockRetryEvery); err != nil {
			return err
		}
	}
}

// during calls a function that copies a state. If another process has the lock, the copy begins without it, because it may
// be short, and gets the lock as soon as that is free.
func (l *stateLock) during(ctx context.Context, copyState func() error) error {
	if l == nil {
		return copyState()
	}
	l.copies.Add(1)
	if _, err := l.try(ctx); err != nil {
		return err
	}
	ctx, stop := context.WithCancel(ctx)
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		// If the repository fails for good, the copy fails too.
		for l.await(ctx) != nil && tick.Sleep(ctx, lockRetryEvery) == nil {
		}
	}()
	err := copyState()
	stop()
	<-ended
	return err
}

// begunCopies returns how many copies of states have begun.
func (l *stateLock) begunCopies() int64 {
	if l == nil {
		return 0
	}
	return l.copies.Load()
}

// release releases the lock, unless more than the given number of copies have begun.
func (l *stateLock) release(finishedCopies int64) {
	l.turn <- struct{}{}
	defer func() { <-l.turn }()
	if l.unlock != nil && l.copies.Load() == finishedCopies {
		l.unlock()
		l.unlock = nil
	}
}
