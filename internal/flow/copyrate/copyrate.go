// Package copyrate limits the bytes per second of the copies of shards and replicas.
//
// A copy's data, which existed when it began, waits for the rate. The changes that clients have made since do not wait,
// because the copy would never catch up. But they use up the rate too, and so delay the data of other copies.
package copyrate

import (
	"time"

	"github.com/flotilla-kv/flotilla/internal/flow/pace"
)

// DebtMax limits how long data waits for the changes that were counted before it. Without it, one busy copy would slow
// the others down for long after it has caught up.
const DebtMax = 5 * time.Second

// Data always gets the rate divided by ShareDivisor, however many changes are counted. Otherwise one busy copy would
// stop the others, even repairs, until it has caught up.
const ShareDivisor = 10

// A Limiter says when a copy may go on. Bytes are counted after they have been transferred, so a piece can have any size.
// It reads no clock, and is not safe for concurrent use. The zero value has no limit.
type Limiter struct {
	// BytesPerSecond is the rate. Zero or less means no limit.
	BytesPerSecond int64
	// Burst is how much unused time is saved up. It makes up for callers that continue later than they may.
	Burst time.Duration

	// allPaidAt is when a transfer at the rate would finish all counted bytes. dataPaidAt is the same for the data alone.
	allPaidAt, dataPaidAt time.Time
	// shareDueAt is the same for the data at its guaranteed share of the rate.
	shareDueAt time.Time
	waits      pace.Waits
}

// NextAt returns the earliest time at which more data may be transferred.
func (l *Limiter) NextAt() time.Time {
	if l.shareDueAt.Before(l.allPaidAt) {
		return l.shareDueAt
	}
	return l.allPaidAt
}

// Delay returns how long a copy must wait for NextAt, and notes that it does so.
func (l *Limiter) Delay(now time.Time) time.Duration {
	delay := max(l.NextAt().Sub(now), 0)
	l.waits.Note(now, delay)
	return delay
}

// IsLimiting reports whether copies have waited for a noticeable part of the last seconds.
func (l *Limiter) IsLimiting(now time.Time) bool { return l.waits.AreNoticeable(now) }

// CountData counts bytes that have waited for NextAt.
func (l *Limiter) CountData(now time.Time, bytes int) {
	l.allPaidAt = latest(l.allPaidAt, now.Add(-l.Burst)).Add(l.timeFor(bytes))
	l.dataPaidAt = latest(l.dataPaidAt, now).Add(l.timeFor(bytes))
	l.shareDueAt = now.Add(ShareDivisor * l.dataPaidAt.Sub(now))
}

// CountChanges counts bytes that have not waited.
func (l *Limiter) CountChanges(now time.Time, bytes int) {
	paidAt := latest(l.allPaidAt, now.Add(-l.Burst)).Add(l.timeFor(bytes))
	if limit := now.Add(DebtMax); paidAt.After(limit) {
		paidAt = limit
	}
	l.allPaidAt = latest(l.allPaidAt, paidAt)
}

// timeFor returns how long the bytes take at the rate.
func (l *Limiter) timeFor(bytes int) time.Duration {
	if l.BytesPerSecond <= 0 {
		return 0
	}
	return time.Duration(bytes) * time.Second / time.Duration(l.BytesPerSecond)
}

func latest(a, b time.Time) time.Time {
	if a.Before(b) {
		return b
	}
	return a
}
