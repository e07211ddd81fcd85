package report

import (
	"fmt"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/bytesize"
)

// If nothing has been copied for so long, the line says that instead of the time left.
const (
	pauseShown = 5 * time.Second
	idleShown  = 30 * time.Second
)

// Progress sums up all copies of shards and replicas: those for growth, drains, repairs and changes of replicas.
type Progress struct {
	DoneBytes uint64 `json:"done_bytes"`
	LeftBytes uint64 `json:"left_bytes"`
	BytesPerS uint64 `json:"bytes_per_s"`
	// LeftMs is -1 if there is no estimate.
	LeftMs       int64  `json:"left_ms"`
	ShardsLeft   uint64 `json:"shards_left"`
	ReplicasLeft uint64 `json:"replicas_left"`
	// Text says all this in one line.
	Text string `json:"text"`
}

// ProgressOf returns nil if nothing is being copied.
func ProgressOf(s *flotillav1.ClusterStatus) *Progress {
	w := s.GetProgress()
	var what []string
	if w.GetReplicasLeft() > 0 {
		what = append(what, Counted(int(w.ReplicasLeft), "replica"))
	}
	if w.GetShardsLeft() > 0 {
		what = append(what, Counted(int(w.ShardsLeft), "shard"))
	}
	if len(what) == 0 {
		return nil
	}
	p := &Progress{DoneBytes: w.DoneBytes, LeftBytes: w.LeftBytes, BytesPerS: w.BytesPerS, LeftMs: -1, ShardsLeft: w.ShardsLeft, ReplicasLeft: w.ReplicasLeft}
	left := bytesize.Text(p.LeftBytes)
	if w.Underestimated {
		left = "at least " + left
	}
	p.Text = fmt.Sprintf("copying %s: %s done, %s left", listed(what), bytesize.Text(p.DoneBytes), left)
	switch idle := milliseconds(w.IdleMs); {
	case w.Paused && idle >= pauseShown:
		p.Text += ", which the planner begins after a pause"
	case idle >= idleShown:
		p.Text += ", nothing copied for " + Spoken(idle)
	case p.BytesPerS > 0 && w.Underestimated:
		p.Text += fmt.Sprintf(", %s/s", bytesize.Text(p.BytesPerS))
	case p.BytesPerS > 0:
		const secondsMax = 1 << 30 // More would overflow.
		p.LeftMs = 1000 * int64(min(p.LeftBytes/p.BytesPerS, secondsMax))
		p.Text += fmt.Sprintf(", %s/s, %s to go", bytesize.Text(p.BytesPerS), timeLeft(milliseconds(p.LeftMs)))
	}
	return p
}

func timeLeft(d time.Duration) string {
	switch {
	case d < 10*time.Second:
		return Spoken(d)
	case d >= time.Minute && d < 3*time.Hour:
		return fmt.Sprintf("about %.0f min", d.Minutes())
	}
	return "about " + Spoken(d)
}
