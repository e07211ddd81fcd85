package moves

import (
	"cmp"
	"time"
)

// copyBytesPerSecond is the default rate at which a move copies a shard, and later fetches it again to verify the copy.
// It leaves most of the disk and network bandwidth to clients. Changes made during the copy never wait, because
// the move must catch up with them.
const copyBytesPerSecond = 64 << 20

// changesDebtMax limits how long pages of copies wait for the changes that moves have fetched before them. Without it,
// one busy shard would stop the other moves for long after it has caught up.
const changesDebtMax = 5 * time.Second

// The pages of copies always get the rate divided by copyShareDivisor, however many changes are fetched. Otherwise one
// busy shard would stop the other moves until it has caught up.
const copyShareDivisor = 10

// pace is a rate limiter for the pages of a copy.
type pace struct {
	// rate is in bytes per second. 0 means copyBytesPerSecond.
	rate int64
	// allPaidAt is when the rate has covered all pages that were counted, and copiesPaidAt is when it has covered those of
	// copies alone.
	allPaidAt, copiesPaidAt time.Time
	// shareDueAt is when the guaranteed share has covered the pages of copies.
	shareDueAt time.Time
}

// nextPageAt returns the earliest time at which a copy may ask for a page.
func (p *pace) nextPageAt() time.Time {
	if p.shareDueAt.Before(p.allPaidAt) {
		return p.shareDueAt
	}
	return p.allPaidAt
}

// countPage counts a page of a copy that has arrived.
func (p *pace) countPage(now time.Time, bytes int) {
	p.allPaidAt = p.extended(p.allPaidAt, now, bytes)
	p.copiesPaidAt = p.extended(p.copiesPaidAt, now, bytes)
	p.shareDueAt = now.Add(copyShareDivisor * p.copiesPaidAt.Sub(now))
}

// countChanges counts a page of changes, which has not waited for its turn. The pages of copies wait in its place.
func (p *pace) countChanges(now time.Time, bytes int) {
	if limit := now.Add(changesDebtMax); p.allPaidAt.Before(limit) {
		p.allPaidAt = p.extended(p.allPaidAt, now, bytes)
		if p.allPaidAt.After(limit) {
			p.allPaidAt = limit
		}
	}
}

// extended adds the time that the bytes take at the rate to paidAt, or to now if that is later.
func (p *pace) extended(paidAt, now time.Time, bytes int) time.Time {
	if paidAt.Before(now) {
		paidAt = now
	}
	return paidAt.Add(time.Duration(bytes) * time.Second / time.Duration(cmp.Or(p.rate, copyBytesPerSecond)))
}

func (v *Importer) pace() *pace {
	if v.sharedPace != nil && v.sharedPace.rate > 0 {
		return v.sharedPace
	}
	return &v.ownPace
}

// SetRate limits the total copy rate of all imports, including running ones. 0 restores the default limit per import.
func (m *Importers) SetRate(bytesPerSecond int64) {
	if bytesPerSecond != m.pace.rate {
		m.pace = pace{rate: bytesPerSecond}
	}
}
