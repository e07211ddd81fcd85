package leader

import (
	"testing"
	"time"
)

func TestOnlyLastingDelaysMakeCommitsSlow(t *testing.T) {
	var c commitTime
	began := time.Unix(1e9, 0)
	for range samplesMin - 1 {
		if c.record(began, time.Second); c.isSlow() {
			t.Fatalf("%d commits have decided", c.samples)
		}
	}
	for _, step := range []struct {
		at, took time.Duration
		isSlow   bool
	}{{0, time.Second, true}, {time.Second, time.Millisecond, false}, {time.Minute, time.Second, false}, {time.Hour, time.Second, true}} {
		if c.record(began.Add(step.at), step.took); c.isSlow() != step.isSlow {
			t.Errorf("after %+v, the shortest time is %v", step, c.shortest)
		}
	}
}
