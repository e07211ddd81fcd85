package resp

import (
	"net"
	"testing"
	"time"
)

// deadlineConn records its write deadline.
type deadlineConn struct {
	net.Conn
	write time.Time
}

func (c *deadlineConn) SetWriteDeadline(t time.Time) error {
	c.write = t
	return nil
}

// TestWriteDeadlines checks that the deadline is not set for every write, but is always set after the machine's clock
// has gone back.
func TestWriteDeadlines(t *testing.T) {
	nc := new(deadlineConn)
	s := &socket{nc: nc, count: new(traffic), limit: time.Minute}
	began := time.Now()
	for _, step := range []struct {
		at   time.Duration
		want bool
	}{{0, true}, {10 * time.Second, false}, {16 * time.Second, true}, {-10 * time.Minute, true}, {-10*time.Minute + time.Second, false}} {
		now := began.Add(step.at)
		nc.write = time.Time{}
		s.extendDeadline(now)
		if set := nc.write.Equal(now.Add(time.Minute)); set != step.want {
			t.Errorf("at %v the deadline is set: %v, want %v", step.at, set, step.want)
		}
	}
}
