package rsm

import (
	"strings"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/raft"
)

// The copy is too recent for the witnesses to notice it.
func TestAHostWithAnotherHistoryStaysStopped(t *testing.T) {
	inWorld(t, 1 /* groups */, func(t *testing.T, w *world) {
		w.founders = []raft.NodeID{1, 2, 3}
		w.start(1, 2, 3)
		w.wantAdd(1, 1)
		w.kill(3)
		w.wantAdd(1, 2)
		oldDisk := w.copyDisk(2)
		w.wantAdd(1, 3)
		w.wantRead(1, 3)
		w.kill(2)
		time.Sleep(30 * time.Second) // Node 1 flushes its state, and so remembers which entries are committed.
		w.kill(1)
		w.swapDisk(2, oldDisk)
		w.start(2, 3)
		for count := range 10 {
			w.wantAdd(2, count+3)
		}
		w.start(1)
		host := w.node(1).Host
		select {
		case <-host.Done():
		case <-time.After(wait.Deadline):
		}
		wantError(t, host.Err(), "has another history")
		_ = host.Close() // It returns the failure.
		if _, err := Open(w.options(1)); err == nil || !strings.Contains(err.Error(), "cannot start while") {
			t.Errorf("the next Open returned %v, want a refusal", err)
		}
	})
}
