// Package wait is the one way in which tests poll. It works in real and in virtual time.
//
// A test that only needs something to happen uses [For] or [NoError], whose deadline is generous.
// A test that checks a promised time uses [WithinPromise], in virtual time.
package wait

import (
	"errors"
	"fmt"
	"testing"
	"time"
)

// Deadline is how long a test waits for something that has to happen. Even on a busy machine, only a bug makes a
// test reach it.
const Deadline = 2 * time.Minute

// The pause between two checks doubles from pauseMin to pauseMax.
const (
	pauseMin = time.Millisecond
	pauseMax = 50 * time.Millisecond
)

// For waits until the condition returns true. At the Deadline it fails the test, with the description in the message.
func For(t testing.TB, description string, condition func() bool) {
	t.Helper()
	NoError(t, func() error {
		if !condition() {
			return fmt.Errorf("still waiting: %s", description)
		}
		return nil
	})
}

// NoError waits until the function check returns nil. At the Deadline it fails the test with the last error.
func NoError(t testing.TB, check func() error) {
	t.Helper()
	Within(t, Deadline, check)
}

// Within is like NoError, with the given limit instead of Deadline.
func Within(t testing.TB, limit time.Duration, check func() error) {
	t.Helper()
	if err := Poll(limit, check); err != nil {
		t.Fatal(err)
	}
}

// WithinPromise is like Within, for a time that the product promises. It also fails if check succeeds only after the
// limit. Use it in virtual time.
func WithinPromise(t testing.TB, limit time.Duration, check func() error) {
	t.Helper()
	began := time.Now()
	Within(t, limit, check)
	if took := time.Since(began); took > limit {
		t.Fatalf("it took %v, but %v is promised", took, limit)
	}
}

// Poll calls check until it returns nil or an error marked with [Permanent], or until the limit has passed. The last call
// always begins at the limit or later, so a process that was suspended gets one more check. Any goroutine may call Poll.
func Poll(limit time.Duration, check func() error) error {
	end := time.Now().Add(limit)
	for pause := pauseMin; ; pause = min(2*pause, pauseMax) {
		isLastCheck := !time.Now().Before(end)
		err := check()
		if f, ok := errors.AsType[finalError](err); ok {
			return f.error
		}
		if err == nil {
			return nil
		}
		if isLastCheck {
			return fmt.Errorf("after %v: %w", limit, err)
		}
		time.Sleep(min(pause, time.Until(end)))
	}
}

// Permanent marks an error that further waiting cannot fix, so that polling stops.
func Permanent(err error) error { return finalError{err} }

type finalError struct{ error }
