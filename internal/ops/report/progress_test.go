package report

import (
	"testing"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
)

func TestProgressText(t *testing.T) {
	for want, p := range map[string]*flotillav1.CopyProgress{
		"36.0 GiB left": {},
		"36.0 GiB left, catching up with recent writes":              {BytesPerS: 1, Activity: flotillav1.CopyProgress_ACTIVITY_CATCHING_UP},
		"36.0 GiB left, comparing the copies of a shard":             {BytesPerS: 1, Activity: flotillav1.CopyProgress_ACTIVITY_COMPARING},
		"36.0 GiB left, repeating a copy that has failed":            {IdleMs: 45_000, Activity: flotillav1.CopyProgress_ACTIVITY_REPEATING},
		"36.0 GiB left, 128.0 MiB/s, about 5 min to go":              {BytesPerS: 128 << 20},
		"at least 36.0 GiB left, 128.0 MiB/s":                        {BytesPerS: 128 << 20, Underestimated: true},
		"36.0 GiB left, nothing copied for 40 s":                     {BytesPerS: 1, IdleMs: 45_000},
		"36.0 GiB left, which the planner begins after a short wait": {BytesPerS: 1, IdleMs: 45_000, Paused: true},
	} {
		p.ReplicasLeft, p.ShardsLeft, p.DoneBytes, p.LeftBytes = 5, 120, 12<<30, 36<<30
		if got := ProgressOf(&flotillav1.ClusterStatus{Progress: p}).Text; got != "copying 5 replicas and 120 shards: 12.0 GiB done, "+want {
			t.Errorf("got %q, want it to end with %q", got, want)
		}
	}
}

func TestRepairsHaveALineOfProgress(t *testing.T) {
	s := &flotillav1.ClusterStatus{Verification: &flotillav1.Verification{
		Damaged: []*flotillav1.DamagedReplica{{Group: 2}, {Group: 3}},
		Losses:  []*flotillav1.Loss{{Group: 3}},
	}}
	if got, want := ProgressOf(s).Text, "repairing 1 damaged replica"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
	s.Progress = &flotillav1.CopyProgress{ReplicasLeft: 1, DoneBytes: 1 << 30, LeftBytes: 2 << 30}
	if got, want := ProgressOf(s).Text, "repairing 1 damaged replica; copying 1 replica: 1.0 GiB done, 2.0 GiB left"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestProgressAgreesWithTheMoves(t *testing.T) {
	s := &flotillav1.ClusterStatus{Progress: &flotillav1.CopyProgress{ShardsLeft: 1, DoneBytes: 200, LeftBytes: 800},
		Moves: []*flotillav1.Move{{BytesDone: 260, BytesTotal: 1000}}}
	if p := ProgressOf(s); p.Percent != 26 || p.Text != "copying 1 shard: 260 B done, 740 B left" {
		t.Errorf("got %+v, want the newer figures of the move", p)
	}
	s.Progress = &flotillav1.CopyProgress{ReplicasLeft: 1, DoneBytes: 200, BytesPerS: 100, Underestimated: true}
	if p := ProgressOf(s); p.Percent != -1 || p.LeftMs != -1 || p.Text != "copying 1 replica: 200 B done, an unknown amount left, 100 B/s" {
		t.Errorf("got %+v, want neither a percentage nor a time", p)
	}
}
