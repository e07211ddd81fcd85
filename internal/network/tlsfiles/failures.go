package tlsfiles

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"sync"
	"time"
)

// failuresInterval is the shortest time between two log lines about failed handshakes. Otherwise
// any client that can connect could fill the log.
const failuresInterval = 10 * time.Second

// failureLog logs handshakes that failed.
type failureLog struct {
	logger *slog.Logger
	now    func() time.Time

	// mu guards the following fields.
	mu         sync.Mutex
	lastLogged time.Time
	// suppressed counts the failures that were suppressed since the last log line.
	suppressed int
}

// record records the result of a handshake. It ignores callers that hang up at once, because they
// only check whether the port is open, and calls that were cancelled.
func (f *failureLog) record(message, addr string, err error) {
	if err == nil || errors.Is(err, io.EOF) || errors.Is(err, context.Canceled) {
		return
	}
	now := f.now()
	f.mu.Lock()
	if !f.lastLogged.IsZero() && now.Sub(f.lastLogged) < failuresInterval {
		f.suppressed++
		f.mu.Unlock()
		return
	}
	suppressed := f.suppressed
	f.lastLogged = now
	f.suppressed = 0
	f.mu.Unlock()
	f.logger.Warn(message, "addr", addr, "error", err, "not_logged_before", suppressed)
}
