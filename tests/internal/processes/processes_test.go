package processes

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/flotilla-kv/flotilla/internal/testkit/bubble"
)

// If a process prints a line and exits at once, WaitLine may notice the exit first.
func TestWaitLineSeesTheLastLine(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		p := &Process{t: t, Name: "brief", Exited: make(chan struct{}), lineAdded: make(chan struct{})}
		go func() {
			synctest.Wait()
			p.mu.Lock()
			p.lines = append(p.lines, "done")
			p.mu.Unlock()
			close(p.Exited)
		}()
		p.WaitLine("done", time.Minute)
	})
}
