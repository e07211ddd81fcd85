package rsm

import (
	"context"
	"log/slog"
	"sync/atomic"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/raft"
)

func TestALogThatBlocksStopsNothing(t *testing.T) {
	inWorld(t, 1 /* groups */, func(t *testing.T, w *world) {
		out := &blockingLog{released: make(chan struct{})}
		defer close(out.released)
		w.tune = func(node raft.NodeID, o *Options) {
			if node == 2 {
				o.Logger = slog.New(out)
			}
		}
		w.startAndMeet()
		out.isBlocking.Store(true)
		w.kill(3)
		w.start(3)
		time.Sleep(logWait)
		w.wantAdd(3, 2)
	})
}

// blockingLog is a log whose output may block.
type blockingLog struct {
	isBlocking atomic.Bool
	released   chan struct{}
}

func (l *blockingLog) Enabled(context.Context, slog.Level) bool { return true }
func (l *blockingLog) WithAttrs([]slog.Attr) slog.Handler       { return l }
func (l *blockingLog) WithGroup(string) slog.Handler            { return l }

func (l *blockingLog) Handle(context.Context, slog.Record) error {
	if l.isBlocking.Load() {
		<-l.released
	}
	return nil
}
