package disk

import (
	"errors"
	"fmt"
	"log/slog"
	"os"
	"sync"

	"github.com/cockroachdb/pebble/v2"

	"github.com/flotilla-kv/flotilla/internal/base/protocol"
	"github.com/flotilla-kv/flotilla/internal/base/wakeup"
)

// Stop stops a store when its disk fails. After the first failure it logs the error, closes the channel that
// Failed returns, and calls the node's callback once. The callback has a goroutine of its own,
// because Pebble reports failures under its locks. Whatever the store returns after the
// failure is invalid.
//
// Pebble reports a failed write-ahead log or manifest by calling Logger.Fatalf in the
// middle of a commit, and relies on it not to return. It reports a failed flush or
// compaction as a background error, and retries at once, for ever. So the Logger and the
// Listener of a Stop block the reporting goroutine forever, possibly while it holds
// Pebble's locks. Calls of Pebble may then never return. That is why a store that has
// failed does not close Pebble, and why the process must exit.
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

// Logger returns the logger for Pebble's options.
func (s *Stop) Logger() pebble.Logger { return pebbleLogger{s} }

// Listener returns an event listener for Pebble's options that handles failures. Background
// errors (a flush or compaction on a bad disk) and damaged data stop the store. A table
// write that fails on a full disk does not, because Pebble writes it again; see Space.FS.
func (s *Stop) Listener() pebble.EventListener {
	return pebble.EventListener{
		BackgroundError: func(err error) {
			var full *FullError
			if errors.As(err, &full) {
				s.NoteFull()
				return
			}
			if !errors.Is(err, pebble.ErrCancelledCompaction) {
				s.Fail(fmt.Errorf("background write: %w", err))
				select {}
			}
		},
		DataCorruption: func(info pebble.DataCorruptionInfo) {
			s.Fail(fmt.Errorf("stored data is damaged: %s: %w", info.Path, info.Details))
		},
	}
}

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

// Open runs pebble.Open in Try.
func (s *Stop) Open(dir string, options *pebble.Options) (*pebble.DB, error) {
	opened := make(chan *pebble.DB, 1)
	err := s.Try(func() error {
		db, err := pebble.Open(dir, options)
		opened <- db
		return err
	})
	if err != nil {
		return nil, err
	}
	return <-opened, nil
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

type pebbleLogger struct{ stop *Stop }

func (l pebbleLogger) Infof(string, ...any) {}

func (l pebbleLogger) Errorf(format string, args ...any) {
	l.stop.log.Warn("pebble: " + fmt.Sprintf(format, args...))
}

// Fatalf never returns, because the code after it in Pebble assumes that the process has
// exited.
func (l pebbleLogger) Fatalf(format string, args ...any) {
	err := fmt.Errorf(format, args...)
	for _, arg := range args {
		if cause, ok := arg.(error); ok && !errors.Is(err, cause) { // The cause was formatted with %v, not wrapped.
			err = &fatalError{text: err.Error(), cause: cause}
		}
	}
	l.stop.Fail(err)
	select {}
}

// fatalError has the text of Pebble's message, and its cause for errors.Is.
type fatalError struct {
	text  string
	cause error
}

func (e *fatalError) Error() string { return e.text }
func (e *fatalError) Unwrap() error { return e.cause }
