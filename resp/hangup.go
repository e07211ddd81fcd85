package resp

import (
	"errors"
	"io"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/admit"
)

// EOF may mean that the client has disconnected, or that it has only half-closed the connection, as nc does. Only
// writing to the socket can tell the two apart, but there is no reply to write until the command has run. So the server
// uses a heuristic. A client that closes right after sending, or that is reading replies, is probably still there. All
// other connections are "doubtful". The server serves a few of those at a time and treats the rest as disconnected:
// their reads fail, but their writes still run.
const (
	// halfCloseTime is how soon after its last input a client such as nc closes its sending direction.
	halfCloseTime = 100 * time.Millisecond
	// verdictDelay postpones the decision, so that a connection with nothing in progress can end normally.
	verdictDelay = 10 * time.Millisecond
	// doubtfulMax is the number of connections that are served although their clients have probably gone.
	doubtfulMax = 4
)

// hangup detects that a client has disconnected, and then closes the connection's admit.Owner.
type hangup struct {
	owner *admit.Owner
	// patience is how long a client that has probably only half closed may wait for its next reply.
	patience time.Duration
	// doubtful is a server-wide semaphore that limits the doubtful connections.
	doubtful chan struct{}
	// isWriting reports whether a write to the client is in progress.
	isWriting func() bool
	// lastInput and lastOutput are in Unix nanoseconds.
	lastInput, lastOutput atomic.Int64

	// mu guards the following fields.
	mu sync.Mutex
	// timer calls judge. It is nil until the input has ended.
	timer               *time.Timer
	isDoubtful, stopped bool
}

// readFailed is called with each error of a read from the client.
func (h *hangup) readFailed(err error) {
	if errors.Is(err, os.ErrDeadlineExceeded) {
		return
	}
	if !errors.Is(err, io.EOF) && !errors.Is(err, io.ErrUnexpectedEOF) {
		h.owner.Close()
		return
	}
	delay := verdictDelay
	if time.Since(time.Unix(0, h.lastInput.Load())) < halfCloseTime {
		delay = h.patience
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.timer == nil {
		h.timer = time.AfterFunc(delay, h.judge)
	}
}

func (h *hangup) judge() {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.stopped {
		return
	}
	wrote := h.lastOutput.Load()
	if h.isWriting() || wrote > h.lastInput.Load() && time.Since(time.Unix(0, wrote)) < h.patience {
		h.timer.Reset(h.patience)
		return
	}
	select {
	case h.doubtful <- struct{}{}:
		h.isDoubtful = true
	default:
		h.owner.Close()
	}
}

// stop is called at the end of the connection.
func (h *hangup) stop() {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.stopped = true
	if h.timer != nil {
		h.timer.Stop()
	}
	if h.isDoubtful {
		<-h.doubtful
	}
}
