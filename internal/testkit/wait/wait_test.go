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
		check func(since time.Duration) error
		want  error
		took  time.Duration
	}{
		"at once":   {func(time.Duration) error { return nil }, nil, 0},
		"never":     {func(time.Duration) error { return io.EOF }, io.EOF, limit},
		"final":     {func(time.Duration) error { return Final(io.EOF) }, io.EOF, 0},
		"just so":   {func(since time.Duration) error { return unless(since >= limit) }, nil, limit},
		"just late": {func(since time.Duration) error { return unless(since > limit) }, io.EOF, limit},
		"stood still during a check": {func(since time.Duration) error {
			time.Sleep(time.Hour - since)
			return unless(since > 0)
		}, nil, time.Hour},
	} {
		t.Run(name, func(t *testing.T) {
			bubble.Test(t, func(t *testing.T) {
				began := time.Now()
				err := Poll(limit, func() error { return c.check(time.Since(began)) })
				if took := time.Since(began); !errors.Is(err, c.want) || took != c.took {
					t.Errorf("%v after %v, want %v after %v", err, took, c.want, c.took)
				}
			})
		})
	}
}

func unless(ok bool) error {
	if ok {
		return nil
	}
	return io.EOF
}
