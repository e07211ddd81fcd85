package cli

import (
	"cmp"
	"fmt"
	"io"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/bytesize"
)

func PrintMoves(out io.Writer, moves []*flotillav1.Move) error {
	t := NewTable(out, "move", "shard", "from", "to", "phase", "bytes", "pause", "verified", "waiting for")
	for _, m := range moves {
		pause, waiting := "-", m.WaitingFor
		if m.PauseUs > 0 {
			pause = (time.Duration(m.PauseUs) * time.Microsecond).Round(10 * time.Microsecond).String()
		}
		waiting = cmp.Or(waiting, "-")
		t.Row(m.Id, m.Shard, m.From, m.To, m.Phase, MoveProgress(m)+RateText(m, time.Now()), pause, m.Verified, waiting)
	}
	return t.Flush()
}

// RateText returns a move's rate, or "" if it is not known.
func RateText(m *flotillav1.Move, now time.Time) string {
	if r := bytesPerSecond(m, now); r > 0 {
		return fmt.Sprintf(" at %s/s", bytesize.Text(r))
	}
	return ""
}

// bytesPerSecond returns the average bytes per second that a move has copied. It returns -1 if the move has ended, is
// verifying its copy, has copied nothing, or began less than a second ago.
func bytesPerSecond(m *flotillav1.Move, now time.Time) int64 {
	began, err := time.Parse(time.RFC3339, cmp.Or(m.Begun, m.Started))
	took := now.Sub(began)
	if err != nil || m.Ended != "" || m.Phase == "verifying" || m.BytesDone <= 0 || took < time.Second {
		return -1
	}
	return int64(float64(m.BytesDone) / took.Seconds())
}

// MoveProgress describes how many of a move's bytes have been copied.
func MoveProgress(m *flotillav1.Move) string {
	switch {
	case m.BytesDone < 0 && m.BytesTotal < 0:
		return "-"
	case m.BytesTotal < 0:
		return bytesize.Text(m.BytesDone)
	case m.BytesDone < 0 || m.BytesDone >= m.BytesTotal:
		return bytesize.Text(m.BytesTotal)
	}
	return fmt.Sprintf("%s of %s", bytesize.Text(m.BytesDone), bytesize.Text(m.BytesTotal))
}
