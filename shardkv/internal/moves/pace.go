package moves

import (
	"cmp"
	"time"

	"github.com/flotilla-kv/flotilla/internal/flow/copyrate"
)

// rateBurst makes up for timers that fire late. At a high rate a page is due every few milliseconds.
const rateBurst = 10 * time.Millisecond

// pace returns the limiter for the pages of this import. An importer that belongs to no Importers has no limit.
func (v *Importer) pace() *copyrate.Limiter {
	if v.node == nil {
		return new(copyrate.Limiter)
	}
	return &v.node.pace
}

// waitForTurn returns how long the request for the next page of the copy must wait for the rate. If that is 0, the import
// has a turn, which lasts until half a page has arrived.
//
// A page has less if the source has skipped many keys that clients have just written. If the next request waited for the
// bytes of other imports, clients could add keys faster than the source skips them. With turns, the number of waits depends
// only on the size that the shard had when the move began.
func (v *Importer) waitForTurn(now time.Time, target Target) time.Duration {
	if v.fetch.turnBytes > 0 {
		return 0
	}
	delay := v.pace().Delay(now)
	if delay == 0 {
		v.fetch.turnBytes = cmp.Or(target.PageBytes, PageBytesDefault) / 2
	}
	return delay
}

// countCopied counts a page of the copy against the rate and the turn.
func (v *Importer) countCopied(bytes int) {
	v.fetch.turnBytes -= bytes
	// The time of the request counts towards the pause after it. Otherwise the rate would never be reached.
	v.pace().CountData(v.fetch.askedAt, bytes)
}

// rateShare returns this import's part of the copy rate or of the pace, whichever is lower, or 0 if neither applies.
func (v *Importer) rateShare(target Target) (bytesPerSecond int64) {
	rate := v.pace().BytesPerSecond
	if isPaced := target.PacedRate > 0 && target.Import.Attempt == 1; isPaced && (rate <= 0 || target.PacedRate < rate) {
		rate = target.PacedRate
	}
	if rate <= 0 || target.Import.HasAllChunks {
		return 0
	}
	return max(1, rate/int64(v.node.copyCount()))
}

// SetRate limits the total copy rate of all imports, including running ones. 0 means no limit.
func (m *Importers) SetRate(bytesPerSecond int64) {
	if bytesPerSecond != m.pace.BytesPerSecond {
		m.pace = copyrate.Limiter{BytesPerSecond: bytesPerSecond, Burst: rateBurst}
	}
}

// IsRateLimiting reports whether imports have waited for the rate for a noticeable part of the last seconds.
func (m *Importers) IsRateLimiting(now time.Time) bool { return m.pace.IsLimiting(now) }
