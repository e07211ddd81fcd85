package report

import (
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
)

// Hold describes a pause of copies, or the cancellation of all of them.
type Hold struct {
	// Since and Until are in RFC 3339. Until is empty if the hold lasts until an operator ends it.
	Since string `json:"since"`
	Until string `json:"until"`
	// User is empty if the cluster does not know who gave the order.
	User string `json:"user"`
	// Text describes the hold in one human-readable line.
	Text string `json:"text"`
}

// PauseOf returns nil unless copies are paused.
func PauseOf(h *flotillav1.CopyHolds, now time.Time) *Hold {
	return holdOf(h.GetPause(), now, "copies are paused", "only repairs run")
}

// CancellationOf returns nil unless the cancellation of all copies is in force.
func CancellationOf(h *flotillav1.CopyHolds, now time.Time) *Hold {
	return holdOf(h.GetCancellation(), now, "copies are cancelled", "only repairs and new orders run")
}

func holdOf(p *flotillav1.HoldPeriod, now time.Time, state, effect string) *Hold {
	if p == nil {
		return nil
	}
	h := &Hold{Since: time.UnixMilli(p.SinceMs).UTC().Format(time.RFC3339), User: p.User}
	if p.User != "" {
		state += " by the user " + Printable(p.User)
	}
	if p.UntilMs == 0 {
		h.Text = state + " since " + h.Since + ": " + effect + " until flotilla move resume"
		return h
	}
	until := time.UnixMilli(p.UntilMs)
	h.Until = until.UTC().Format(time.RFC3339)
	h.Text = state + " until " + h.Until + " (" + timeLeft(max(0, until.Sub(now))) + " more): " + effect + "; flotilla move resume ends that sooner"
	return h
}
