package pebblefiles

import (
	"errors"
	"fmt"

	"github.com/cockroachdb/pebble/v2"

	"github.com/flotilla-kv/flotilla/internal/storage/disk"
)

// Pebble reports a failed write-ahead log or manifest by calling Logger.Fatalf in the
// middle of a commit, and relies on it not to return. It reports a failed flush or
// compaction as a background error, and retries at once, for ever. So NewLogger and
// Files.Listener block the reporting goroutine forever, possibly while it holds
// Pebble's locks. Calls of Pebble may then never return. That is why a store that has
// failed does not close Pebble, and why the process must exit.

// halt stops the store, and blocks a goroutine of Pebble that must not continue.
func (f *Files) halt(err error) {
	f.stop.Fail(err)
	select {}
}

// NewLogger returns the logger for Pebble's options.
func NewLogger(stop *disk.Stop) pebble.Logger { return pebbleLogger{stop} }

// stoppingListener returns an event listener for Pebble's options that handles failures. Background
// errors (a flush or compaction on a bad disk) and damaged data stop the store. A table
// write that fails on a full disk does not, because Pebble writes it again; see disk.Space.FS.
func stoppingListener(s *disk.Stop) pebble.EventListener {
	return pebble.EventListener{
		BackgroundError: func(err error) {
			var full *disk.FullError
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

type pebbleLogger struct{ stop *disk.Stop }

func (l pebbleLogger) Infof(string, ...any) {}

func (l pebbleLogger) Errorf(format string, args ...any) {
	l.stop.Logger().Warn("pebble: " + fmt.Sprintf(format, args...))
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
