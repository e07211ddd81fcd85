package report

import (
	"testing"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
)

func TestTheLineOfProgress(t *testing.T) {
	for want, p := range map[string]*flotillav1.CopyProgress{
		"36.0 GiB left": {},
		"36.0 GiB left, 128.0 MiB/s, about 5 min to go":         {BytesPerS: 128 << 20},
		"at least 36.0 GiB left, 128.0 MiB/s":                   {BytesPerS: 128 << 20, Underestimated: true},
		"36.0 GiB left, nothing copied for 40 s":                {BytesPerS: 1, IdleMs: 45_000},
		"36.0 GiB left, which the planner begins after a pause": {BytesPerS: 1, IdleMs: 45_000, Paused: true},
	} {
		p.ReplicasLeft, p.ShardsLeft, p.DoneBytes, p.LeftBytes = 5, 120, 12<<30, 36<<30
		if got := ProgressOf(&flotillav1.ClusterStatus{Progress: p}).Text; got != "copying 5 replicas and 120 shards: 12.0 GiB done, "+want {
			t.Errorf("%q, want it to end with %q", got, want)
		}
	}
}
