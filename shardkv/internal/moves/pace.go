package moves

import (
	"cmp"
	"time"
)

// copyBytesPerSecond limits how fast a move copies a shard, and reads the copy back for
// comparison, unless the node has a rate. It is a fraction of what disks and networks can do, so that
// they can go on serving. Changes made during the copy are not limited, because the move must catch
// up with them.
const copyBytesPerSecond = 64 << 20

// pace says when the next page of a copy may be asked for.
type pace struct {
	rate int64 // bytes a second; 0: copyBytesPerSecond
	next time.Time
}

// copied counts a page that has arrived.
func (p *pace) copied(now time.Time, bytes int) {
	if p.next.Before(now) {
		p.next = now
	}
	p.next = p.next.Add(time.Duration(bytes) * time.Second / time.Duration(cmp.Or(p.rate, copyBytesPerSecond)))
}

func (v *Importer) pace() *pace {
	if v.shared != nil && v.shared.rate > 0 {
		return v.shared
	}
	return &v.own
}

// SetRate limits the copies of all imports together, also of those under way. With 0, each import has
// its own limit again.
func (m *Importers) SetRate(bytesPerSecond int64) {
	if bytesPerSecond != m.pace.rate {
		m.pace = pace{rate: bytesPerSecond}
	}
}
