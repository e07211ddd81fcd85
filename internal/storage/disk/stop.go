package disk

import (
	"errors"
	"log/slog"
	"os"
	"sync"

	"github.com/flotilla-kv/flotilla/internal/base/wakeup"
	"github.com/flotilla-kv/flotilla/internal/protocol"
)

// Stop stops a store when its disk fails. After the first failure it logs the error, closes the channel that
// Failed returns, and calls the node's callback once. The callback has a goroutine of its own,
// because Pebble reports failures under its locks. Whatever the store returns after the
// failure is invalid.
type Stop struct {
	log     *slog.Logger
	onFatal func(error)

	failed chan struct{}
	// full has capacity 1; see Full.
	full chan struct{}
	mu   sync.Mutex // mu guards err.
	err  error
}

// NewStop returns a Stop that calls onFatal after a failure. onFatal must not be nil. It may close
// the store.
func NewStop(log *slog.Logger, onFatal func(error)) *Stop {
	return &Stop{log: log, onFatal: onFatal, failed: make(chan struct{}), full: make(chan struct{}, 1)}
}

// Fail stops the store because of err. Only the first call has an effect. Fail does not wait, and
// may be called under any lock.
func (s *Stop) Fail(err error) {
	s.mu.Lock()
	isFirst := s.err == nil
	if isFirst {
		s.err = err
		close(s.failed)
	}
	s.mu.Unlock()
	if !isFirst {
		return
	}
	s.log.Error("the store stops after a disk error", "err", err)
	go s.onFatal(err)
}

// Failed returns a channel that is closed when the store has failed.
func (s *Stop) Failed() <-chan struct{} { return s.failed }

// Full returns a channel that is signaled if a flush or compaction has found the disk full
// since the last receive.
func (s *Stop) Full() <-chan struct{} { return s.full }

// NoteFull signals the channel of Full. It does not block.
func (s *Stop) NoteFull() {
	wakeup.Send(s.full)
}

// Err returns the first failure, or nil.
func (s *Stop) Err() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.err
}

// Logger returns the logger for the failures of the store.
func (s *Stop) Logger() *slog.Logger { return s.log }

// Try runs an operation and returns its result. If the disk fails before the operation has ended, Try returns the
// failure, and the operation may never return.
func (s *Stop) Try(operation func() error) error {
	done := make(chan error, 1)
	go func() { done <- operation() }()
	select {
	case err := <-done:
		return err
	case <-s.failed:
		return s.Err()
	}
}

// Prepare prepares the store's directory for a feature level; see Claim.Prepare. If the write fails, the
// store stops, because it is not known what the disk has. An unsupported level or a closed claim does not stop it.
func (s *Stop) Prepare(c *Claim, level uint32) error {
	if err := s.Err(); err != nil {
		return err
	}
	err := c.Prepare(level)
	if tooOld := (*protocol.TooOldError)(nil); err != nil && !errors.As(err, &tooOld) && !errors.Is(err, os.ErrClosed) {
		s.Fail(err)
	}
	return err
}
