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
	// logInterval is the minimum time between two lines about invalid packets, and between two warnings about the key
	// of one host.
	logInterval = 10 * time.Minute
	// keyWarningsMax limits the hosts for which a key mismatch is logged within logInterval.
	keyWarningsMax = 64
)

// A node warns of blocked UDP if udpFailuresMin probes within udpWindow were answered only over TCP. It probes once a
// second, and a few late answers are normal on a busy machine.
const (
	udpFailuresMin = 20
	udpWindow      = time.Minute
	// udpFailureText is a part of memberlist's line about such a probe.
	udpFailureText = "over TCP but UDP probes failed"
)

// logWriter forwards memberlist's log lines to slog. Gossip is only advisory, so it logs errors at info level and
// everything else at debug level. It rate-limits errors about invalid packets, so that a port scan does not flood the
// log, but warns about each node that has a different key, and about blocked UDP.
type logWriter struct {
	logger *slog.Logger
	now    func() time.Time
	// isExpectedHost reports whether a node of the cluster is expected at the host.
	isExpectedHost func(host string) bool

	// mu guards the fields below.
	mu sync.Mutex
	// lastLoggedAt is when an invalid packet was last logged.
	lastLoggedAt time.Time
	// suppressedCount counts the invalid packets since lastLoggedAt.
	suppressedCount int
	// keyWarnedAt maps a host to the time of the last warning about its key.
	keyWarnedAt map[string]time.Time
	// udpFailures counts the probes since udpWindowBegan that were answered only over TCP.
	udpFailures                 int
	udpWindowBegan, udpWarnedAt time.Time
}

// Write implements io.Writer.
func (w *logWriter) Write(line []byte) (int, error) {
	text := strings.TrimSpace(string(line))
	level, rest, found := strings.Cut(text, "] ")
	if !found {
		rest = text
	}
	rest = strings.TrimPrefix(rest, "memberlist: ")
	message, sender, hasSender := cutLast(rest, " from=")
	switch {
	case strings.Contains(rest, udpFailureText) && w.countUDPFailure():
		w.logger.Warn("other nodes answer at their gossip ports over TCP, but not over UDP, so news of nodes and leaders spreads slowly: "+
			"allow UDP on the gossip ports in both directions", "error", rest)
	case level != "[ERR", strings.Contains(rest, refusedText):
		w.logger.Debug("gossip: " + rest)
	case hasSender:
		w.logInvalidPacket(message, sender)
	default:
		w.logger.Info("gossip: " + rest)
	}
	return len(line), nil
}

// countUDPFailure counts a probe that was answered only over TCP, and reports whether a warning is due.
func (w *logWriter) countUDPFailure() bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	now := w.now()
	if now.Sub(w.udpWindowBegan) > udpWindow {
		w.udpWindowBegan = now
		w.udpFailures = 0
	}
	w.udpFailures++
	if w.udpFailures < udpFailuresMin || now.Sub(w.udpWarnedAt) < logInterval {
		return false
	}
	w.udpWarnedAt = now
	return true
}

// logInvalidPacket logs an invalid packet, unless too many were logged recently.
func (w *logWriter) logInvalidPacket(message, sender string) {
	host, _, err := net.SplitHostPort(sender)
	if err != nil {
		host = sender
	}
	if isKeyMismatch(message, w.isExpectedHost(host)) {
		if w.shouldWarnAboutKey(host) {
			w.logger.Warn("a node has a different gossip key, or none: "+sameKeyAdvice, "from", host, "error", message)
		}
		return
	}
	w.mu.Lock()
	now := w.now()
	suppressedCount := w.suppressedCount
	isDue := now.Sub(w.lastLoggedAt) >= logInterval
	if isDue {
		w.lastLoggedAt = now
		w.suppressedCount = 0
	} else {
		w.suppressedCount++
	}
	w.mu.Unlock()
	if isDue {
		w.logger.Info("the gossip port ignored an invalid packet", "from", sender, "error", message, "not_logged_before", suppressedCount)
	}
}

// isKeyMismatch reports whether an error from memberlist means that the sender is a node with a different key. Some
// errors can only be caused by a real node. Others can also be caused by random traffic, and count only if the host is
// known.
func isKeyMismatch(message string, isKnownHost bool) bool {
	message = strings.ToLower(message)
	switch {
	case strings.Contains(message, "remote state is encrypted and encryption is not configured"):
		return true
	case strings.Contains(message, "failed to receive: no installed keys could decrypt"):
		return true
	}
	return isKnownHost && (strings.Contains(message, "decrypt") || strings.Contains(message, "not encrypted"))
}

// shouldWarnAboutKey reports whether a warning about the key of a host is due, and records the time if so.
func (w *logWriter) shouldWarnAboutKey(host string) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	now := w.now()
	for host, warnedAt := range w.keyWarnedAt {
		if now.Sub(warnedAt) >= logInterval {
			delete(w.keyWarnedAt, host)
		}
	}
	if _, warned := w.keyWarnedAt[host]; warned || len(w.keyWarnedAt) >= keyWarningsMax {
		return false
	}
	w.keyWarnedAt[host] = now
	return true
}

// cutLast is strings.Cut at the last sep.
func cutLast(s, sep string) (before, after string, found bool) {
	if i := strings.LastIndex(s, sep); i >= 0 {
		return s[:i], s[i+len(sep):], true
	}
	return s, "", false
}
