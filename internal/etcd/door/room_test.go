package door

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
)

func TestOneLargeResponseAlwaysHasRoom(t *testing.T) {
	r := &room{free: 10, limit: 100}
	a, b, small := r.claim(t.Context()), r.claim(t.Context()), r.claim(t.Context())
	for i, step := range []struct {
		c     *claim
		bytes int
		want  error
	}{
		{a, 40, nil}, {b, 20, nil}, {a, 50, nil}, {a, 51, errNoRoom}, {small, 10, nil}, {small, 11, errNoRoom},
		{b, 100, nil}, {b, 101, errTooLarge},
	} {
		if err := step.c.reach(step.bytes); err != step.want {
			t.Errorf("step %d: got %v, want %v", i, err, step.want)
		}
	}
	a.release()
	if b.release(); r.shared != 0 || a.reach(100) != nil {
		t.Errorf("afterwards: %d bytes are taken", r.shared)
	}
}

func TestARangeWithoutGRPCHoldsItsRoomUntilItsCallEnds(t *testing.T) {
	withPort(t, func(c *stuckCluster) {
		c.server.room.free, c.server.room.limit = 1, 150 // the range has about 100
		first, end := context.WithCancel(c.caller(idleGroup, "a"))
		c.meet(first)
		if err := c.get(c.caller(idleGroup, "b")); !errors.Is(err, errNoRoom) {
			c.Errorf("a second range: %v", err)
		}
		end()
		synctest.Wait()
		overJSON := context.WithValue(c.caller(idleGroup, "b"), asJSON{}, true)
		if err := c.get(overJSON); !errors.Is(err, errTooLarge) {
			c.Errorf("the same range as JSON: %v", err)
		}
		c.server.room.limit = 50
		if err := c.get(c.caller(idleGroup, "b")); !errors.Is(err, errTooLarge) || c.server.room.first != nil {
			c.Errorf("a range beyond the limit: %v", err)
		}
	})
}
