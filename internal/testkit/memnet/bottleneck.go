package memnet

import (
	"math"
	"slices"
	"time"
)

const (
	// packetBytes is the payload of one TCP packet.
	packetBytes = 1448
	// retransmitAfter is TCP's shortest timeout, which it needs if no later packet reveals a loss.
	retransmitAfter = 200 * time.Millisecond
	// retransmitsMax limits how often the same data is lost.
	retransmitsMax = 6
)

// bottleneck is the rate and the queue that all streams of a link share. Streams with unsent data take turns to keep the
// queue full, as TCP does. So a small write waits for the queue, and for all earlier data of its own stream.
type bottleneck struct {
	// rate is in bytes per second. Zero means unlimited.
	rate int
	// emptyAt is when the last byte leaves the queue.
	emptyAt time.Time
	// senders has the streams with unsent data, in the order of their turns.
	senders []*stream
	// refill fires when the queue has room again. It is nil before the queue is first full.
	refill *time.Timer
}

// turnBytes returns how much a stream sends in one turn: a millisecond's worth or a packet, but at most 50 ms' worth.
func (b *bottleneck) turnBytes() int {
	if b.rate == 0 {
		return windowBytes
	}
	return max(1, b.rate/1000, min(packetBytes, b.rate/20))
}

// queueTime returns how long the data in the queue takes to leave.
func (b *bottleneck) queueTime() time.Duration { return max(0, time.Until(b.emptyAt)) }

// enqueue adds bytes to the queue, and returns when they have left it.
func (b *bottleneck) enqueue(bytes int) time.Time {
	if b.rate == 0 {
		return time.Now()
	}
	b.emptyAt = time.Now().Add(b.queueTime() + time.Duration(bytes)*time.Second/time.Duration(b.rate))
	return b.emptyAt
}

// roundTrip assumes that the way back takes as long.
func (l *link) roundTrip() time.Duration { return 2 * l.delay }

// transmit moves unsent data into the queue of a link. The queue holds the data of one round trip, like a usual router's.
func (n *Network) transmit(l *link) {
	for len(l.senders) > 0 {
		if excess := l.queueTime() - l.roundTrip(); l.rate > 0 && excess > 0 {
			n.transmitAfter(l, excess)
			return
		}
		s := l.senders[0]
		l.senders = slices.Delete(l.senders, 0, 1)
		// If there are earlier chunks, the reader is already waiting for the first of them.
		if len(s.chunks) == 0 {
			n.wake(&s.readable)
		}
		s.takeTurn()
		if len(s.unsent) > 0 {
			l.senders = append(l.senders, s)
		}
	}
}

func (n *Network) transmitAfter(l *link, d time.Duration) {
	if l.refill != nil {
		l.refill.Reset(d)
		return
	}
	l.refill = time.AfterFunc(d, func() {
		n.mu.Lock()
		defer n.mu.Unlock()
		n.transmit(l)
	})
}

// takeTurn sends the next unsent bytes, and computes when they arrive.
func (s *stream) takeTurn() {
	l := s.link
	if s.readerClosed || s.isSilenced {
		s.unsent = nil
	}
	for room := l.turnBytes(); room > 0 && len(s.unsent) > 0; {
		piece := s.unsent[0][:min(room, len(s.unsent[0]))]
		room -= len(piece)
		s.unsent[0] = s.unsent[0][len(piece):]
		if len(s.unsent[0]) == 0 {
			s.unsent = slices.Delete(s.unsent, 0, 1)
		}
		stall := l.stall(len(piece), len(s.unsent) > 0 /* isFollowed */)
		s.chunks = append(s.chunks, chunk{l.enqueue(len(piece)).Add(l.delay + stall), piece})
	}
}

// stall returns how long a piece of a stream is delayed by lost packets. If more data follows it, the sender notices the
// first loss after a round trip. Otherwise it needs a timeout, which doubles.
func (l *link) stall(bytes int, isFollowed bool) time.Duration {
	packets := math.Ceil(float64(bytes) / packetBytes)
	if l.streamLoss == 0 || l.random.Float64() < math.Pow(1-l.streamLoss, packets) {
		return 0
	}
	stall := l.roundTrip()
	if !isFollowed {
		stall += retransmitAfter
	}
	for i := 1; i < retransmitsMax && l.random.Float64() < l.streamLoss; i++ {
		stall += (l.roundTrip() + retransmitAfter) << i
	}
	return stall
}
