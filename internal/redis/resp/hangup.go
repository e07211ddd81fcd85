package resp

import (
	"errors"
	"io"
	"net"
	"os"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/flotilla-kv/flotilla/internal/flow/admit"
)

// EOF may mean that the client has disconnected, or that it has only half-closed the connection, as nc does. Only
// writing to the socket can tell the two apart, but there is no reply to write until the command has run.
//
// A client that closes right after sending, or that is reading replies, is probably still there. All other connections
// that have reached EOF are "doubtful". The server serves them, and checks whether their replies are accepted. If it
// finds that clients really disconnect, or if there are very many doubtful connections, it serves only a few of those
// at a time. It treats the rest as disconnected: their read commands fail, but their write commands still run.
const (
	// halfCloseTime is how soon after its last input a client such as nc closes its sending direction.
	halfCloseTime = 100 * time.Millisecond
	// verdictDelay postpones the decision, so that a connection with nothing in progress can end normally.
	verdictDelay = 10 * time.Millisecond
	// doubtfulMax is the number of doubtful connections that are served even if their clients have probably gone.
	doubtfulMax = 4
	// unprovenMax is the number of doubtful connections above which the server needs no evidence to treat them as
	// disconnected. In an overload, thousands would pile up before the first of them gets a reply.
	unprovenMax = 64
	// resetTime is how long the server waits for the TCP reset that a client's closed socket sends when a reply
	// arrives.
	resetTime = 50 * time.Millisecond
	// evidenceTime is how long a reset counts as evidence that other doubtful clients have gone too.
	evidenceTime = 10 * time.Second
	// recheckTime is how often a doubtful connection is judged again while there is no such evidence.
	recheckTime = 100 * time.Millisecond
)

// hangups is what a server knows about all connections whose input has ended.
type hangups struct {
	// semaphore has an element for each doubtful connection that is served in any case.
	semaphore chan struct{}
	// doubtfulCount counts all doubtful connections, including those without an element in the semaphore.
	doubtfulCount atomic.Int64
	// lastReset is when writing a reply after EOF last failed with a TCP reset, or nil if that has not happened.
	lastReset atomic.Pointer[time.Time]
}

func newHangups() *hangups { return &hangups{semaphore: make(chan struct{}, doubtfulMax)} }

// areClientsDisconnecting reports whether a client has recently disconnected without waiting for its reply. It also
// assumes so if there are very many doubtful connections.
func (h *hangups) areClientsDisconnecting() bool {
	if h.doubtfulCount.Load() > unprovenMax {
		return true
	}
	last := h.lastReset.Load()
	return last != nil && time.Since(*last) < evidenceTime
}

// hangup detects that a client has disconnected, and then closes the connection's admit.Owner, which marks the client
// as gone.
type hangup struct {
	owner *admit.Owner
	// patience is how long a client that has probably only half closed may wait for its next reply.
	patience time.Duration
	shared   *hangups
	// isWriting reports whether a write to the client is in progress.
	isWriting func() bool
	// lastInput and lastOutput are the times of the last read and the last write, in Unix nanoseconds.
	lastInput, lastOutput atomic.Int64

	// mu guards the following fields.
	mu sync.Mutex
	// timer calls judge. It is nil until the input has ended.
	timer               *time.Timer
	isDoubtful, stopped bool
	// holdsSemaphore is true if the connection has an element in hangups.semaphore.
	holdsSemaphore bool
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

// judge runs some time after EOF. It decides whether the client is still served, or treated as disconnected.
func (h *hangup) judge() {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.stopped {
		return
	}
	lastWriteNs := h.lastOutput.Load()
	if h.isWriting() || h.isRecentReply(lastWriteNs) {
		h.timer.Reset(h.patience)
		return
	}
	if !h.isDoubtful {
		h.isDoubtful = true
		h.shared.doubtfulCount.Add(1)
	}
	select {
	case h.shared.semaphore <- struct{}{}:
		h.holdsSemaphore = true
	default:
		if h.shared.areClientsDisconnecting() {
			h.owner.Close()
			return
		}
		h.timer.Reset(recheckTime)
	}
}

// writeFailed is called with each error of a write to the client.
func (h *hangup) writeFailed(err error) {
	h.owner.Close()
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.timer != nil && (errors.Is(err, syscall.EPIPE) || errors.Is(err, syscall.ECONNRESET)) {
		h.shared.lastReset.Store(new(time.Now()))
	}
}

// probe finds out whether the client of a doubtful connection has accepted its last reply. Writing a short reply
// succeeds even if the client has gone. The next write then fails, even if it is empty.
func (h *hangup) probe(nc net.Conn) {
	h.mu.Lock()
	isDoubtful := h.isDoubtful
	h.mu.Unlock()
	if !isDoubtful {
		return
	}
	if tlsConn, ok := nc.(interface{ NetConn() net.Conn }); ok {
		nc = tlsConn.NetConn()
	}
	if _, err := nc.Write(nil); err != nil {
		h.writeFailed(err)
		return
	}
	time.Sleep(resetTime)
	if _, err := nc.Write(nil); err != nil {
		h.writeFailed(err)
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
		h.shared.doubtfulCount.Add(-1)
	}
	if h.holdsSemaphore {
		<-h.shared.semaphore
	}
}

// isRecentReply reports whether a write at the given time followed the client's last input, and is younger than the
// patience.
func (h *hangup) isRecentReply(writeNs int64) bool {
	return writeNs > h.lastInput.Load() && time.Since(time.Unix(0, writeNs)) < h.patience
}
