package wait

import (
	"errors"
	"io"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/testkit/bubble"
)

func TestPoll(t *testing.T) {
	const limit = 1234 * time.Millisecond
	for name, c := range map[string]struct {
		check        func(elapsed time.Duration) error
		want         error
		wantDuration time.Duration
	}{
		"at once":              {func(time.Duration) error { return nil }, nil, 0},
		"never":                {func(time.Duration) error { return io.EOF }, io.EOF, limit},
		"final":                {func(time.Duration) error { return Permanent(io.EOF) }, io.EOF, 0},
		"exactly at the limit": {func(elapsed time.Duration) error { return errUnless(elapsed >= limit) }, nil, limit},
		"just after the limit": {func(elapsed time.Duration) error { return errUnless(elapsed > limit) }, io.EOF, limit},
		"suspended during a check": {func(elapsed time.Duration) error {
			time.Sleep(time.Hour - elapsed)
			return errUnless(elapsed > 0)
		}, nil, time.Hour},
	} {
		t.Run(name, func(t *testing.T) {
			bubble.Test(t, func(t *testing.T) {
				began := time.Now()
				err := Poll(limit, func() error { return c.check(time.Since(began)) })
				if took := time.Since(began); !errors.Is(err, c.want) || took != c.wantDuration {
					t.Errorf("%v after %v, want %v after %v", err, took, c.want, c.wantDuration)
				}
			})
		})
	}
}

func errUnless(ok bool) error {
	if ok {
		return nil
	}
	return io.EOF
}
