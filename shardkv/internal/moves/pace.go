package moves

import (
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/copyrate"
)

// rateBurst makes up for timers that fire late. At a high rate a page is due every few milliseconds.
const rateBurst = 10 * time.Millisecond

// pace returns the limiter for the pages of this import. An importer that belongs to no Importers has no limit.
func (v *Importer) pace() *copyrate.Limiter {
	if v.rate == nil {
		v.rate = new(copyrate.Limiter)
	}
	return v.rate
}

// SetRate limits the total copy rate of all imports, including running ones. 0 means no limit.
func (m *Importers) SetRate(bytesPerSecond int64) {
	if bytesPerSecond != m.pace.BytesPerSecond {
		m.pace = copyrate.Limiter{BytesPerSecond: bytesPerSecond, Burst: rateBurst}
	}
}

// IsRateLimiting reports whether imports have waited for the rate for a noticeable part of the last seconds.
func (m *Importers) IsRateLimiting(now time.Time) bool { return m.pace.IsLimiting(now) }
