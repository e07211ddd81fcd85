package leader

import "testing"

func TestAReadIsNotPostponedForever(t *testing.T) {
	w := newWorld(t, 1 /* seed */)
	c := w.newClient(Read, Wait, "key")
	for attempt := 0; c.answer == nil; attempt++ {
		if attempt > postponementsMax {
			t.Fatalf("the read is not answered after %d attempts", attempt)
		}
		var out Output
		w.group.Step(w.now, LockFound{Request: &c.Request}, &out)
		if isUrgent := out.TickUrgency == TickAtOnce; isUrgent != (attempt < urgentPostponementsMax) {
			t.Fatalf("attempt %d is retried without a pause: %v", attempt, isUrgent)
		}
		if len(out.Answers) > 0 {
			c.answer = &out.Answers[0]
		}
		w.step(Tick{})
	}
	if reason, isRefused := c.reason(); !isRefused || reason != Busy {
		t.Errorf("got %+v, want a refusal that the client may retry", c.answer)
	}
}
