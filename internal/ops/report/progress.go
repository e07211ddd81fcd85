package report

import (
	"fmt"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/bytesize"
	"github.com/flotilla-kv/flotilla/internal/base/phrase"
)

// After this time without progress, Progress.Text reports a pause or an idle copy instead of the remaining time.
const (
	pauseShownAfter = 5 * time.Second
	idleShownAfter  = 30 * time.Second
)

// Progress summarizes all copies of shards and replicas, whether for growth, drains, repairs or a new number of
// replicas.
type Progress struct {
	DoneBytes uint64 `json:"done_bytes"`
	LeftBytes uint64 `json:"left_bytes"`
	BytesPerS uint64 `json:"bytes_per_s"`
	// LeftMs and Percent are -1 if there is no estimate.
	LeftMs       int64  `json:"left_ms"`
	Percent      int    `json:"percent"`
	ShardsLeft   uint64 `json:"shards_left"`
	ReplicasLeft uint64 `json:"replicas_left"`
	// RepairsLeft counts the damaged replicas that can be repaired. Those that receive a full copy are also among
	// ReplicasLeft. The others fetch only their unreadable records, whose size is unknown.
	RepairsLeft uint64 `json:"repairs_left"`
	// SlowedNodes lists the nodes on which copies have paused for clients in the last seconds.
	SlowedNodes []uint64 `json:"slowed_nodes,omitempty"`
	// RateLimitedNodes lists the nodes on which copies have waited for the setting copy-rate in the last seconds.
	RateLimitedNodes []uint64 `json:"rate_limited_nodes,omitempty"`
	// Text describes the progress in one human-readable line.
	Text string `json:"text"`
}

// ProgressOf returns nil if nothing is being copied or repaired.
func ProgressOf(s *flotillav1.ClusterStatus) *Progress {
	p, repairs := copyProgress(currentProgress(s), s.GetHolds().GetPause() != nil), repairsLeft(s)
	if repairs == 0 {
		return p
	}
	text := "repairing " + phrase.Count(repairs, "damaged replica")
	if p == nil {
		return &Progress{LeftMs: -1, Percent: -1, RepairsLeft: uint64(repairs), Text: text}
	}
	p.RepairsLeft = uint64(repairs)
	p.Text = text + "; " + p.Text
	return p
}

// repairsLeft counts the damaged replicas, except those of groups that are beyond repair.
func repairsLeft(s *flotillav1.ClusterStatus) (n int) {
	v := s.GetVerification()
	for _, d := range v.GetDamaged() {
		if !slices.ContainsFunc(v.Losses, func(l *flotillav1.Loss) bool { return l.Group == d.Group }) {
			n++
		}
	}
	return n
}

// currentProgress returns the progress that the leader of the config group has measured, which is about a second older
// than the moves in the status. If these moves are all that is left, their bytes replace the older ones, so that both agree.
func currentProgress(s *flotillav1.ClusterStatus) *flotillav1.CopyProgress {
	p := s.GetProgress()
	if p == nil || p.ReplicasLeft > 0 || p.Underestimated || p.ShardsLeft != uint64(len(s.Moves)) {
		return p
	}
	left := uint64(0)
	for _, m := range s.Moves {
		if m.BytesDone < 0 || m.BytesTotal < 0 {
			return p
		}
		if m.Phase != "verifying" {
			left += uint64(max(0, m.BytesTotal-m.BytesDone))
		}
	}
	total := max(left, p.DoneBytes+p.LeftBytes)
	p = proto.CloneOf(p)
	p.DoneBytes, p.LeftBytes = total-left, left
	return p
}

// Percent returns the part of a copy that is done, or -1 if a size is unknown.
func Percent(done, total int64) int {
	switch {
	case done < 0 || total < 0:
		return -1
	case total == 0:
		return 100
	}
	return int(100 * min(done, total) / total)
}

// copyProgress returns nil if nothing is being copied.
func copyProgress(reported *flotillav1.CopyProgress, isPaused bool) *Progress {
	subject := copiesText(reported.GetReplicasLeft(), reported.GetShardsLeft())
	if subject == "" {
		return nil
	}
	p := &Progress{DoneBytes: reported.DoneBytes, LeftBytes: reported.LeftBytes, BytesPerS: reported.BytesPerS, LeftMs: -1, ShardsLeft: reported.ShardsLeft, ReplicasLeft: reported.ReplicasLeft}
	p.Percent = -1
	left := bytesize.Text(p.LeftBytes)
	switch {
	case !reported.Underestimated:
		p.Percent = Percent(int64(p.DoneBytes), int64(max(1, p.DoneBytes+p.LeftBytes)))
	case p.LeftBytes > 0:
		left = "at least " + left
	default:
		left = "an unknown amount"
	}
	p.Text = fmt.Sprintf("copying %s: %s done, %s left", subject, bytesize.Text(p.DoneBytes), left)
	switch idle := milliseconds(reported.IdleMs); {
	case isPaused && reported.Paused:
		p.Text += ", paused"
	case reported.Activity == flotillav1.CopyProgress_ACTIVITY_CATCHING_UP:
		p.Text += ", catching up with recent writes"
	case reported.Activity == flotillav1.CopyProgress_ACTIVITY_COMPARING:
		p.Text += ", comparing the copies of a shard"
	case reported.Activity == flotillav1.CopyProgress_ACTIVITY_REPEATING:
		p.Text += ", repeating a copy that has failed"
	case reported.Paused && idle >= pauseShownAfter:
		p.Text += ", which the planner begins after a short wait"
	case idle >= idleShownAfter:
		p.Text += ", nothing copied for " + RoughDuration(idle)
	case p.BytesPerS > 0 && reported.Underestimated:
		p.Text += fmt.Sprintf(", %s/s", bytesize.Text(p.BytesPerS))
	case p.BytesPerS > 0:
		// A longer time would overflow a time.Duration.
		const secondsMax = 1 << 30
		p.LeftMs = 1000 * int64(min(p.LeftBytes/p.BytesPerS, secondsMax))
		p.Text += fmt.Sprintf(", %s/s, %s to go", bytesize.Text(p.BytesPerS), timeLeft(milliseconds(p.LeftMs)))
	}
	if p.SlowedNodes = reported.SlowedNodes; len(p.SlowedNodes) > 0 {
		p.Text += "; slowed for clients on " + phrase.Count(len(p.SlowedNodes), "node") + " (see the setting copy-min-rate)"
	}
	if p.RateLimitedNodes = reported.RateLimitedNodes; len(p.RateLimitedNodes) > 0 {
		p.Text += "; limited by copy-rate on " + phrase.Count(len(p.RateLimitedNodes), "node")
	}
	return p
}

func timeLeft(d time.Duration) string {
	switch {
	case d < 10*time.Second:
		return RoughDuration(d)
	case d >= time.Minute && d < 3*time.Hour:
		return fmt.Sprintf("about %.0f min", d.Minutes())
	}
	return "about " + RoughDuration(d)
}
