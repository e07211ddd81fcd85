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

// pace is a rate limiter for the pages of a copy.
type pace struct {
	// rate is in bytes per second. 0 means copyBytesPerSecond.
	rate       int64
	nextPageAt time.Time
}

// countPage counts a page that has arrived.
func (p *pace) countPage(now time.Time, bytes int) {
	if p.nextPageAt.Before(now) {
		p.nextPageAt = now
	}
	p.nextPageAt = p.nextPageAt.Add(time.Duration(bytes) * time.Second / time.Duration(cmp.Or(p.rate, copyBytesPerSecond)))
}

// countChanges counts a page of changes, which has not waited for its turn. The pages of copies wait in its place.
func (p *pace) countChanges(now time.Time, bytes int) {
	if limit := now.Add(changesDebtMax); p.nextPageAt.Before(limit) {
		p.countPage(now, bytes)
		if p.nextPageAt.After(limit) {
			p.nextPageAt = limit
		}
	}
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
