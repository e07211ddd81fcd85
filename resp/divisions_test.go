package resp

import (
	"context"
	"log/slog"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/testkit/loopback"
)

// divisionLines counts the log lines about divided commands.
type divisionLines struct {
	slog.Handler
	count atomic.Int64
}

func (*divisionLines) Enabled(context.Context, slog.Level) bool { return true }

func (l *divisionLines) Handle(_ context.Context, r slog.Record) error {
	if strings.Contains(r.Message, "is not atomic") {
		l.count.Add(1)
	}
	return nil
}

func TestDividedCommandsAreReported(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		lines := &divisionLines{Handler: slog.DiscardHandler}
		s, _ := startModel(t, 8, func(o *Options) { o.Logger = slog.New(lines) })
		c := dial(t, s.Addr().String())
		check := func(keys int, wantDivided uint64, wantLines int64) {
			t.Helper()
			c.expect(":0\r\n", append([]string{"EXISTS"}, slices.Repeat([]string{"k"}, keys)...)...)
			if divided := s.Stats().Divided; divided != wantDivided || lines.count.Load() != wantLines {
				t.Errorf("after a command with %d keys, %d commands are counted and %d logged, want %d and %d",
					keys, divided, lines.count.Load(), wantDivided, wantLines)
			}
		}
		keysMax, _ := s.requestMax()
		check(keysMax, 0, 0)
		check(keysMax+1, 1, 1)
		check(keysMax+1, 2, 1)
		time.Sleep(divisionLogPeriod)
		check(keysMax+1, 3, 2)
	})
}
