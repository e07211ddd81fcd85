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

// The end of the input may mean that the client has gone, or that it has closed only its sending direction, as nc does.
// Only a write tells them apart, and there is nothing to write before the read has run. So the server judges by
// behavior. A client that closes right after sending, or that takes replies, probably waits for more. Of the others,
// a few are served at a time, and the rest count as gone: their reads fail, and their writes still run.
const (
	// halfCloseTime is how soon after its last input a client such as nc closes its sending direction.
	halfCloseTime = 100 * time.Millisecond
	// verdictDelay lets a connection end by itself if it has nothing in progress.
	verdictDelay = 10 * time.Millisecond
	// doubtfulMax is the number of connections that are served although their clients have probably gone.
	doubtfulMax = 4
)

// hangup closes the owner of a connection when its client has gone.
type hangup struct {
	owner *admit.Owner
	// patience is how long a client that has probably only half closed may wait for its next reply.
	patience time.Duration
	// doubtful has an element for each doubtful connection of the server.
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
