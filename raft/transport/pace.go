package transport

import "time"

// pace is how often two nodes ping each other. The values are those on the wire.
type pace uint32

const (
	paceUntold pace = iota // by an earlier version, which needs paceQuick
	paceNone
	paceSlow
	paceQuick
)

const (
	// slowPings is the time between two slow pings, as a multiple of PingInterval.
	slowPings = 10
	// askLasts is how long one call of Transport.Ask keeps the pings going.
	askLasts = 2 * time.Second
	// wishLasts is how long the wish of a peer counts after its last ping, if it is not up. If it returns
	// with the same wish, its pings say so.
	wishLasts = 5 * time.Second
)

// pacing is the part of a link that decides its pace: the higher of the two nodes' wishes.
type pacing struct {
	slowEvery time.Duration // the time between two slow pings

	wanted     pace      // for as long as nobody changes it
	askedUntil time.Time // paceQuick is wanted until then
	theirs     pace      // the peer's wish
	old        bool      // the peer's last ping was one of an earlier version

	wish    pace // what our pings ask for
	pace    pace
	pacedAt time.Time // when pace last changed; zero: it never has
}

// repace decides the pace anew, and reports whether a ping should go out at once.
func (l *link) repace(now time.Time) (changed bool) {
	if !l.up && now.Sub(l.heardAt) > wishLasts {
		l.theirs = paceNone
	}
	wish := l.wanted
	if now.Before(l.askedUntil) || wish == paceSlow && !l.up { // slow pings would take seconds to bring it up
		wish = paceQuick
	}
	next := max(wish, l.theirs)
	changed = wish != l.wish || next != l.pace
	l.wish = wish
	if next != l.pace {
		if l.pace == paceNone {
			l.floor = l.seq // the last ping before the rest proves nothing now
		}
		l.pace, l.pacedAt = next, now
		if next == paceNone {
			l.rest()
		}
	}
	return changed
}

// rest forgets all that only pings keep true.
func (l *link) rest() {
	l.confirmedAt = time.Time{}
	l.down()
	l.silent, l.diskFull, l.watches, l.strain = false, 0, false, strain{}
}

// allowance is how long the pace lets a healthy peer go without confirming a ping. If two pings cross,
// that takes two intervals.
func (l *link) allowance() time.Duration {
	if l.pace == paceSlow {
		return l.slowEvery * 5 / 2
	}
	return 0
}
