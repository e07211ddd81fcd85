package gossip

import (
	"log/slog"
	"net"
	"strings"
	"sync"
	"time"
)

// Limits of the log lines about invalid packets.
const (
	complaintPause   = 10 * time.Minute // between two lines about strangers, and between two about the key of one host
	keyComplaintsMax = 64               // hosts with a different key that get a line of their own
)

// logWriter passes memberlist's log lines on. As nothing depends on gossip, it logs errors as
// information, and everything else as debug output. It summarises errors caused by invalid
// packets, because a port scan is not worth many lines. But it warns of each node that has a
// different key.
type logWriter struct {
	logger  *slog.Logger
	now     func() time.Time
	expects func(host string) bool // reports whether a node is known at the host

	mu      sync.Mutex           // guards what follows
	said    time.Time            // when the last line about strangers was logged
	unsaid  int                  // packets of strangers that were not logged since then
	keySaid map[string]time.Time // host -> when its different key was last logged
}

// Write implements io.Writer.
func (w *logWriter) Write(line []byte) (int, error) {
	text := strings.TrimSpace(string(line))
	level, rest, found := strings.Cut(text, "] ")
	if !found {
		rest = text
	}
	rest = strings.TrimPrefix(rest, "memberlist: ")
	what, from, isAbout := cutLast(rest, " from=")
	switch {
	case level != "[ERR":
		w.logger.Debug("gossip: " + rest)
	case isAbout:
		w.complain(what, from)
	default:
		w.logger.Info("gossip: " + rest)
	}
	return len(line), nil
}

// complain logs an invalid packet, unless too many were logged recently.
func (w *logWriter) complain(what, from string) {
	host, _, err := net.SplitHostPort(from)
	if err != nil {
		host = from
	}
	if speaksOfKey(what, w.expects(host)) {
		if w.shouldLogKey(host) {
			w.logger.Warn("a node has a different gossip key, or none: give all nodes the same --gossip-key-file", "from", host, "error", what)
		}
		return
	}
	w.mu.Lock()
	now, unsaid := w.now(), w.unsaid
	due := now.Sub(w.said) >= complaintPause
	if due {
		w.said, w.unsaid = now, 0
	} else {
		w.unsaid++
	}
	w.mu.Unlock()
	if due {
		w.logger.Info("the gossip port ignored an invalid packet", "from", from, "error", what, "not_logged_before", unsaid)
	}
}

// speaksOfKey reports whether memberlist's complaint means that a node has a different key.
// Some packets can only come from a node. Others may be noise, unless a node is known at the
// host.
func speaksOfKey(complaint string, known bool) bool {
	complaint = strings.ToLower(complaint)
	switch {
	case strings.Contains(complaint, "remote state is encrypted and encryption is not configured"):
		return true
	case strings.Contains(complaint, "failed to receive: no installed keys could decrypt"):
		return true
	}
	return known && (strings.Contains(complaint, "decrypt") || strings.Contains(complaint, "not encrypted"))
}

// shouldLogKey reports whether to log the different key of a host now.
func (w *logWriter) shouldLogKey(host string) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	now := w.now()
	for host, said := range w.keySaid {
		if now.Sub(said) >= complaintPause {
			delete(w.keySaid, host)
		}
	}
	if _, said := w.keySaid[host]; said || len(w.keySaid) >= keyComplaintsMax {
		return false
	}
	w.keySaid[host] = now
	return true
}

// cutLast is strings.Cut at the last sep.
func cutLast(s, sep string) (before, after string, found bool) {
	if i := strings.LastIndex(s, sep); i >= 0 {
		return s[:i], s[i+len(sep):], true
	}
	return s, "", false
}
