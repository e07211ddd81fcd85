package sockets

import (
	"math/bits"
	"time"
)

// direction selects one of the two buffers of a socket.
type direction int

const (
	receiving direction = iota
	sending
	directions
)

const (
	// receiveBaseMax is the size with which Linux starts a receive buffer.
	receiveBaseMax = 128 << 10
	// receiveBaseMin holds the ten packets with which a sender begins.
	receiveBaseMin = 32 << 10

	// nearBytesMax is the largest buffer on a link with a negligible round-trip time.
	nearBytesMax = 256 << 10
	// bytesPerMicrosecond is the buffer that 10 Gbit/s need for each microsecond of a round trip. Half of a buffer
	// may be the kernel's overhead.
	bytesPerMicrosecond = 2500
	// roundTripMin is assumed for links that are even shorter.
	roundTripMin = 100 * time.Microsecond

	// needTime is how long a buffer counts as needed after its connection was last busy.
	needTime = 2 * time.Second
	// keepTime is how long after that a buffer may keep its loan for a window that is already announced.
	keepTime = 2 * time.Minute
	// distantTime is the round-trip time from which a connection may borrow the second half of what can be lent.
	distantTime = 5 * time.Millisecond
)

// buffer is the account of one direction of a socket.
type buffer struct {
	// extra is by how much the buffer may exceed the base size.
	extra int
	// loan is what the ledger has lent. It exceeds extra while a buffer that was shrunk still holds more.
	loan int
	// weight is the round-trip time while the buffer is needed, and zero otherwise.
	weight   time.Duration
	neededAt time.Time
}

// ledger divides a Pool's limit of kernel memory among the buffers of its sockets. Every socket gets a base size. Half of
// the limit is lent to busy sockets on top of that, in shares that are proportional to their round-trip times. It makes no
// system calls, and is not safe for concurrent use.
type ledger struct {
	limit   int
	sockets int
	// lent and weights are the sums of these fields of all buffers.
	lent    int
	weights time.Duration
}

// base returns the size that each socket has without a loan. It is a power of two, so that it rarely changes.
func (l *ledger) base(d direction) int {
	even := max(l.limit/3/max(l.sockets, 1), receiveBaseMin)
	size := min(1<<(bits.Len(uint(even))-1), receiveBaseMax)
	if d == sending {
		return size / 2
	}
	return size
}

func (l *ledger) lendable() int { return l.limit / 2 }

// isShort reports whether so much is lent that buffers must give back what exceeds their shares.
func (l *ledger) isShort() bool { return l.lent > l.lendable()/8*3 }

func (l *ledger) share(b *buffer) int {
	if b.weight == 0 {
		return 0
	}
	return int(float64(l.lendable()) * float64(b.weight) / float64(l.weights))
}

// borrow records that a buffer is needed, and enlarges it towards the wanted size.
func (l *ledger) borrow(b *buffer, d direction, wanted int, roundTrip time.Duration, now time.Time) {
	l.setWeight(b, max(roundTrip, roundTripMin))
	b.neededAt = now
	useful := max(nearBytesMax, roundTrip.Microseconds()*bytesPerMicrosecond)
	available := l.lendable() - l.lent
	if roundTrip < distantTime {
		available -= l.lendable() / 2
	}
	extra := min(int(min(int64(wanted), useful))-l.base(d), l.share(b), b.loan+max(available, 0))
	if extra > b.extra+b.extra/4 { // A smaller step is not worth its system calls.
		b.extra = extra
		l.setLoan(b, max(b.loan, extra))
	}
}

// review shrinks a buffer to its share if memory is short. held is the number of bytes that it holds now.
func (l *ledger) review(b *buffer, d direction, held int, now time.Time) {
	if now.Sub(b.neededAt) > needTime {
		l.setWeight(b, 0)
	}
	if share := l.share(b); l.isShort() && b.extra > share+share/4 {
		b.extra = share
	}
	l.setLoan(b, max(b.extra, min(b.loan, held-l.base(d))))
}

// keep renews the loan of a receive buffer that cannot shrink yet. It refuses if the buffer has long been idle.
func (l *ledger) keep(b *buffer, capacity int, now time.Time) bool {
	if now.Sub(b.neededAt) > keepTime {
		return false
	}
	l.setLoan(b, capacity-l.base(receiving))
	return true
}

// settle closes the account of a buffer.
func (l *ledger) settle(b *buffer) {
	b.extra = 0
	l.setLoan(b, 0)
	l.setWeight(b, 0)
}

func (l *ledger) setLoan(b *buffer, loan int) {
	l.lent += loan - b.loan
	b.loan = loan
}

func (l *ledger) setWeight(b *buffer, weight time.Duration) {
	l.weights += weight - b.weight
	b.weight = weight
}
