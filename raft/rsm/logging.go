package rsm

import (
	"context"
	"log/slog"
	"sync/atomic"
	"time"
)

const (
	// logWait is how long the host waits for a line of its log to be written.
	logWait = time.Second
	// overdueLinesMax limits the lines that are being written in the background. Further lines are dropped.
	overdueLinesMax = 1024
)

// timeoutHandler keeps a blocked log handler, such as one writing to a full pipe, from stalling the host. While the
// handler works, each line is written before the call returns, so none is lost if the program exits.
type timeoutHandler struct {
	slog.Handler
	// overdue counts the unwritten lines whose callers have stopped waiting.
	overdue *atomic.Int64
}

func (h timeoutHandler) Handle(ctx context.Context, r slog.Record) error {
	overdueCount := h.overdue.Load()
	if overdueCount >= overdueLinesMax {
		return nil
	}
	r = r.Clone()
	result, abandoned := make(chan error), make(chan struct{})
	go func() {
		err := h.Handler.Handle(ctx, r)
		select {
		case result <- err:
		case <-abandoned:
			h.overdue.Add(-1)
		}
	}()
	if overdueCount == 0 {
		select {
		case err := <-result:
			return err
		case <-time.After(logWait):
		}
	}
	h.overdue.Add(1)
	close(abandoned)
	return nil
}

func (h timeoutHandler) WithAttrs(attrs []slog.Attr) slog.Handler {
	return timeoutHandler{h.Handler.WithAttrs(attrs), h.overdue}
}

func (h timeoutHandler) WithGroup(name string) slog.Handler {
	return timeoutHandler{h.Handler.WithGroup(name), h.overdue}
}

// warningsOnly drops the records below slog.LevelWarn.
type warningsOnly struct{ slog.Handler }

func (w warningsOnly) Enabled(ctx context.Context, level slog.Level) bool {
	return level >= slog.LevelWarn && w.Handler.Enabled(ctx, level)
}

func (w warningsOnly) WithAttrs(attrs []slog.Attr) slog.Handler {
	return warningsOnly{w.Handler.WithAttrs(attrs)}
}

func (w warningsOnly) WithGroup(name string) slog.Handler {
	return warningsOnly{w.Handler.WithGroup(name)}
}
