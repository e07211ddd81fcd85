package backupcmd

import "testing"

func TestTheNameOfARestoreIdentifiesItsMoment(t *testing.T) {
	const now = 1_800_000_000_000
	for _, want := range [][2]int64{{now, now}, {now + 120, now + 120}, {now, now + 3_600_000}} {
		name := momentName(want[0], want[1])
		if wallTime, moment, ok := parseMomentName(name); !ok || [2]int64{wallTime, moment} != want {
			t.Errorf("%s: got %d, %d and %t, want %d", name, wallTime, moment, ok, want)
		}
	}
	if _, _, ok := parseMomentName("2026-12-20T02-00-01.312Z"); ok {
		t.Error("the name of a whole backup is taken for a time")
	}
}
