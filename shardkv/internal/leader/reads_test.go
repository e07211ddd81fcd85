package leader

import "testing"

func TestAReadIsNotPostponedForever(t *testing.T) {
	w := newWorld(t, 1 /* seed */)
	c := w.newClient(Read, Wait, "key")
	for attempt := 0; c.answer == nil; attempt++ {
		if attempt > postponementsMax {
			t.Fatalf("the read is not answered after %d attempts", attempt)
		}
		w.step(LockFound{Request: &c.Request})
		w.step(Tick{})
	}
	if reason, isRefused := c.reason(); !isRefused || reason != Busy {
		t.Errorf("got %+v, want a refusal that the client may retry", c.answer)
	}
}
