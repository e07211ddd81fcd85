package console

import (
	"errors"
	"net/http"
	"time"
)

// sendTimeout is how long a page may take to read an event before its connection is closed.
const sendTimeout = 20 * time.Second

// serveLive sends the state of the cluster and its changes as server-sent events.
func (c *Console) serveLive(w http.ResponseWriter, r *http.Request) {
	setSecurityHeaders(w)
	viewers := withoutNames
	if c.options.MayShowKeyNames(r) {
		viewers = withNames
	}
	out := http.NewResponseController(w)
	hasStarted := false
	err := c.feed.follow(r.Context(), viewers, func(event string, data []byte) error {
		if !hasStarted {
			hasStarted = true
			w.Header().Set("Content-Type", "text/event-stream")
			w.Header().Set("Cache-Control", "no-store")
			// Without this header, nginx would buffer the events.
			w.Header().Set("X-Accel-Buffering", "no")
		}
		if err := out.SetWriteDeadline(time.Now().Add(sendTimeout)); err != nil {
			return err
		}
		// Write the parts separately, to avoid a copy of data for every page.
		for _, part := range [][]byte{[]byte("event: " + event + "\ndata: "), data, []byte("\n\n")} {
			if _, err := w.Write(part); err != nil {
				return err
			}
		}
		return out.Flush()
	})
	if !hasStarted && (errors.Is(err, errTooManyPages) || errors.Is(err, errStopping)) {
		http.Error(w, err.Error(), http.StatusServiceUnavailable)
	}
}
