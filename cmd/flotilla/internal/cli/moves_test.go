package cli

import (
	"bytes"
	"strings"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
)

// TestMovesSayHowFastTheyGo checks that a move shows a rate only while it is copying and the rate is known.
func TestMovesSayHowFastTheyGo(t *testing.T) {
	now := time.Now()
	m := &flotillav1.Move{Phase: "importing", BytesDone: 30 << 20, BytesTotal: 60 << 20, Started: now.Add(-10 * time.Second).UTC().Format(time.RFC3339Nano)}
	if got := MoveProgress(m) + RateText(m, now); got != "30.0 MiB of 60.0 MiB at 3.0 MiB/s" {
		t.Errorf("got %q, want the progress and the rate", got)
	}
	var out bytes.Buffer
	if err := PrintMoves(&out, []*flotillav1.Move{m}); err != nil || !strings.Contains(out.String(), "MiB/s") {
		t.Errorf("got %q, %v; want a list with the rate", out.String(), err)
	}
	for _, change := range []func(*flotillav1.Move){
		func(m *flotillav1.Move) { m.Started = now.UTC().Format(time.RFC3339Nano) },
		func(m *flotillav1.Move) { m.Started = "" },
		func(m *flotillav1.Move) { m.BytesDone = -1 },
		func(m *flotillav1.Move) { m.Ended = m.Started },
		func(m *flotillav1.Move) { m.Phase = "verifying" },
	} {
		other := &flotillav1.Move{Phase: m.Phase, BytesDone: m.BytesDone, BytesTotal: m.BytesTotal, Started: m.Started}
		change(other)
		if bytesPerSecond(other, now) != -1 || RateText(other, now) != "" {
			t.Errorf("%+v: got the rate %q, want none", other, RateText(other, now))
		}
	}
}
