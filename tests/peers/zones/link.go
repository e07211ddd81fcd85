package zones

import (
	"bytes"
	"context"
	"io"
	"sync/atomic"
	"time"
)

const (
	// queueTime is the longest that a packet waits for the rate. A packet that would wait longer is dropped.
	queueTime = 50 * time.Millisecond
	// packetsMax limits the packets that are under way on a link. Further ones are dropped.
	packetsMax = 1 << 14
)

// Shape describes a link. The zero value has no delay and no limit.
type Shape struct {
	RoundTrip     time.Duration
	BitsPerSecond int64
}

type packet struct {
	due  time.Time
	data []byte
}

// link carries packets in one direction, and keeps their order.
type link struct {
	underWay       chan packet
	deliveredBytes atomic.Int64
	// freeAt is when the rate has covered all packets so far. It belongs to the caller of send.
	freeAt time.Time
}

func newLink() *link { return &link{underWay: make(chan packet, packetsMax)} }

// send takes a copy of a packet, or drops it. Only one goroutine may call it.
func (l *link) send(data []byte, shape Shape) {
	now := time.Now()
	wait := max(l.freeAt.Sub(now), 0)
	if wait > queueTime || len(l.underWay) == packetsMax {
		return
	}
	if shape.BitsPerSecond > 0 {
		wait += time.Duration(8*len(data)) * time.Second / time.Duration(shape.BitsPerSecond)
	}
	l.freeAt = now.Add(wait)
	l.underWay <- packet{due: l.freeAt.Add(shape.RoundTrip / 2), data: bytes.Clone(data)}
}

// deliver writes each packet to the device when it is due, until ctx ends.
func (l *link) deliver(ctx context.Context, device io.Writer) {
	for {
		select {
		case <-ctx.Done():
			return
		case p := <-l.underWay:
			time.Sleep(time.Until(p.due))
			// A packet that the device refuses is lost, as on any network.
			written, _ := device.Write(p.data)
			l.deliveredBytes.Add(int64(written))
		}
	}
}
