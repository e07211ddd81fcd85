package guard

import (
	"testing"
	"time"
)

func TestRestoresAreReportedOnceAMinute(t *testing.T) {
	var noted notedRestores
	began := time.Now()
	first, second, freeze, thaw := restoreEvent{live: "first"}, restoreEvent{live: "second"}, restoreEvent{backup: "frozen"}, restoreEvent{thawed: true}
	for i, step := range []struct {
		event restoreEvent
		at    time.Duration
		want  bool
	}{
		{first, 0, true}, {second, 0, true}, {first, 0, false}, {second, 0, false},
		{freeze, 0, true}, {freeze, 0, false}, {thaw, 0, true}, {freeze, 0, true},
		{first, eventEvery - 1, false}, {first, eventEvery, true},
	} {
		if got := noted.isDue(step.event, began.Add(step.at)); got != step.want {
			t.Errorf("step %d: %+v is due: %v, want %v", i, step.event, got, step.want)
		}
	}
}
