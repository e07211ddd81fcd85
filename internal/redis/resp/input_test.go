package resp

import (
	"net"
	"testing"
	"time"
)

// deadlineConn records its write deadline.
type deadlineConn struct {
	net.Conn
	writeDeadline time.Time
}

func (c *deadlineConn) SetWriteDeadline(t time.Time) error {
	c.writeDeadline = t
	return nil
}

// TestWriteDeadlines checks that the deadline is not set for every write, but is always set after the machine's clock
// has gone back.
func TestWriteDeadlines(t *testing.T) {
	nc := new(deadlineConn)
	s := &socket{nc: nc, traffic: new(traffic), writeTimeout: time.Minute}
	began := time.Now()
	for _, step := range []struct {
		offset  time.Duration
		wantSet bool
	}{
		{offset: 0, wantSet: true},
		{offset: 10 * time.Second, wantSet: false},
		{offset: 16 * time.Second, wantSet: true},
		{offset: -10 * time.Minute, wantSet: true},
		{offset: -10*time.Minute + time.Second, wantSet: false},
	} {
		now := began.Add(step.offset)
		nc.writeDeadline = time.Time{}
		s.extendDeadline(now)
		if isSet := nc.writeDeadline.Equal(now.Add(time.Minute)); isSet != step.wantSet {
			t.Errorf("at %v the deadline is set: %v, want %v", step.offset, isSet, step.wantSet)
		}
	}
}
