package wakeup

import "testing"

func TestWakeUpsMergeAndNeverBlock(t *testing.T) {
	Send(nil)
	c := make(chan struct{}, 1)
	Send(c)
	Send(c)
	if len(c) != 1 {
		t.Errorf("%d wake-ups wait, want 1", len(c))
	}
}
