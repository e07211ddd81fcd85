package client

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
)

// ReadOption sets who may answer a read, and how fresh the answer must be. By default a read
// is linearizable: it sees every write that was acknowledged before it began.
type ReadOption interface {
	ScanOption
	applyRead(*flotillav1.Request)
}

// readOption sets either follower, or a consistency other than the default.
type readOption struct {
	follower    bool
	consistency flotillav1.Consistency
	// staleness is the bound of Stale.
	staleness time.Duration
}

func (o readOption) applyRead(q *flotillav1.Request) {
	if o.follower {
		q.Follower = true
		return
	}
	if lacksUnit(o.staleness) || q.Consistency == unitlessStaleness {
		q.Consistency = unitlessStaleness
		return
	}
	q.Consistency = o.consistency
	q.StalenessMs = uint32(min(millis(o.staleness), math.MaxUint32))
}

// Options cannot return errors, so they mark their request with one of these values, which checkRequest refuses.
const (
	unitlessStaleness flotillav1.Consistency   = -1
	twoConditions     flotillav1.Put_Condition = -1
	unitlessTTL       int64                    = math.MinInt64
	expiryIn1970      int64                    = math.MinInt64
)

var (
	errUnitlessStaleness = unitlessError("the bound of Stale")
	errUnitlessTTL       = unitlessError("the TTL")
	errExpiryIn1970      = fmt.Errorf("%w: the time of ExpireAt is before 1971: check its unit, or pass time.Time{} for no expiry", ErrInvalid)
)

// lacksUnit reports whether a duration is positive, but below the resolution of the cluster's times.
func lacksUnit(d time.Duration) bool { return d > 0 && d < time.Millisecond }

func unitlessError(argument string) error {
	return fmt.Errorf("%w: %s is below a millisecond: a time.Duration counts nanoseconds, so multiply it by a unit", ErrInvalid, argument)
}

func applyRead(q *flotillav1.Request, options []ReadOption) {
	for _, o := range options {
		if o != nil {
			o.applyRead(q)
		}
	}
}

func readMistakes(options []ReadOption) (ms mistakes) {
	var last readOption
	for _, option := range options {
		ms.addIf(option == nil, nilOption)
		if o, ok := option.(readOption); ok && !o.follower {
			ms.addIf(last.consistency == o.consistency && last != o, "Stale"+isRepeated)
			ms.addIf(o.staleness < 0, "the bound of Stale is negative, and counts as 0")
			last = o
		}
	}
	return ms
}

// Follower lets any replica answer. The read is still linearizable, because the replica first
// asks the leader up to which entry it must have applied the log. This takes load off leaders.
func Follower() ReadOption {
	return readOption{follower: true}
}

// Stale lets any replica respond immediately if its data is no older than the given bound. Otherwise the read works as
// with Follower. The result may miss writes that are more recent than the bound. The bound is rounded up to
// milliseconds, and a positive one below a millisecond is invalid.
func Stale(bound time.Duration) ReadOption {
	return readOption{consistency: flotillav1.Consistency_STALE, staleness: bound}
}

// NoSnapshot lets MultiGet, Scan and Count read each key or page on its own, so the results can have a part of a
// transaction. In return they need fewer requests, a scan has no view that it could lose, and MultiGet returns the keys of
// the other groups if one is down. The option changes no other call.
func NoSnapshot() ReadOption { return noSnapshot{} }

type noSnapshot struct{}

func (noSnapshot) applyRead(*flotillav1.Request) {}
func (o noSnapshot) applyScan(s *scanSpec)       { s.readOptions = append(s.readOptions, o) }

// allowSnapshot reports whether the options let several keys be read as of one moment.
func allowSnapshot(options []ReadOption) bool {
	return !slices.ContainsFunc(options, func(option ReadOption) bool {
		o, _ := option.(readOption)
		return option == noSnapshot{} || o.consistency == flotillav1.Consistency_STALE
	})
}

// PutOption sets a condition or an expiry, or asks for the previous value. A Put takes at most
// one condition, and one of TTL, ExpireAt and KeepTTL. Otherwise it fails with ErrInvalid.
type PutOption func(*flotillav1.Put)

func setCondition(p *flotillav1.Put, c flotillav1.Put_Condition) {
	if p.Condition != flotillav1.Put_ALWAYS {
		c = twoConditions
	}
	p.Condition = c
}

// IfAbsent writes only if the key does not exist.
func IfAbsent() PutOption {
	return func(p *flotillav1.Put) { setCondition(p, flotillav1.Put_IF_ABSENT) }
}

// IfPresent writes only if the key exists.
func IfPresent() PutOption {
	return func(p *flotillav1.Put) { setCondition(p, flotillav1.Put_IF_PRESENT) }
}

// IfVersion writes only if the key has the given version. 0 means that it must not exist.
func IfVersion(version uint64) PutOption {
	return func(p *flotillav1.Put) {
		setCondition(p, flotillav1.Put_IF_VERSION)
		p.Version = version
	}
}

// IfValue writes only if the key has the given value.
func IfValue(value []byte) PutOption {
	return func(p *flotillav1.Put) {
		setCondition(p, flotillav1.Put_IF_VALUE)
		p.Expected = value
	}
}

// TTL makes the key expire after d, in milliseconds rounded up. TTL(0) means that the key does not
// expire. If d is negative, the key has already expired: the write takes effect, but no client can read
// the key. A positive d below a millisecond is invalid, because it lacks a unit. To let a key expire at a given time, use
// ExpireAt.
func TTL(d time.Duration) PutOption {
	return func(p *flotillav1.Put) {
		p.TtlMs = millis(d)
		switch {
		case d < 0:
			p.TtlMs = negativeTTL
		case lacksUnit(d):
			p.TtlMs = unitlessTTL
		}
	}
}

// ExpireAt makes the key expire at t, which may have passed. If t is zero, the key does not expire. Any other time
// before 1971 is invalid, because it comes from a wrong unit.
func ExpireAt(t time.Time) PutOption {
	return func(p *flotillav1.Put) {
		switch {
		case t.IsZero():
			p.ExpireAtMs = 0
		case t.UnixMilli() < firstYearMs:
			p.ExpireAtMs = expiryIn1970
		default:
			p.ExpireAtMs = t.UnixMilli()
		}
	}
}

// negativeTTL stands for any negative TTL, until applyPut converts it.
const negativeTTL = -1

// longAgo is the earliest expiry time, in unix milliseconds. It is not 0, because 0 means no expiry.
const longAgo = 1

// firstYearMs is the end of 1970 in unix milliseconds. Today's time in seconds is earlier if it is taken for milliseconds.
const firstYearMs = 365 * 24 * 3600 * 1000

// applyPut applies the options of a put. Nodes refuse a negative TTL, so it becomes an expiry in the
// past.
func applyPut(p *flotillav1.Put, options []PutOption) (ms mistakes) {
	for _, o := range options {
		if o == nil {
			ms = append(ms, nilOption)
			continue
		}
		ttlMs, expireAtMs := p.TtlMs, p.ExpireAtMs
		o(p)
		ms.addIf(ttlMs != 0 && p.TtlMs != ttlMs, "TTL"+isRepeated)
		ms.addIf(expireAtMs != 0 && p.ExpireAtMs != expireAtMs, "ExpireAt"+isRepeated)
	}
	if p.TtlMs == negativeTTL && p.ExpireAtMs == 0 {
		p.TtlMs = 0
		p.ExpireAtMs = longAgo
	}
	return ms
}

// KeepTTL keeps the key's expiry. By default a Put removes it.
func KeepTTL() PutOption {
	return func(p *flotillav1.Put) { p.KeepTtl = true }
}

// Previous returns the replaced value in PutResult.Previous, or in the ConditionError if a
// condition is not met.
func Previous() PutOption {
	return func(p *flotillav1.Put) { p.Previous = true }
}

// DeleteOption sets a condition or asks for the previous value.
type DeleteOption func(*flotillav1.Delete)

func applyDelete(d *flotillav1.Delete, options []DeleteOption) (ms mistakes) {
	for _, o := range options {
		if o == nil {
			ms = append(ms, nilOption)
			continue
		}
		version := d.Version
		o(d)
		ms.addIf(version != 0 && d.Version != version, "DeleteVersion"+isRepeated)
	}
	return ms
}

// DeletePrevious returns the deleted value in DeleteResult.Previous.
func DeletePrevious() DeleteOption {
	return func(d *flotillav1.Delete) { d.Previous = true }
}

// DeleteVersion deletes the key only if it has the given version. 0 is the version of a key
// that does not exist, so DeleteVersion(0) never deletes anything.
func DeleteVersion(version uint64) DeleteOption {
	version = cmp.Or(version, noVersion)
	return func(d *flotillav1.Delete) { d.Version = version }
}

// noVersion is a version that no key reaches. DeleteVersion sends it instead of 0, which means "any version" in a request.
const noVersion = math.MaxUint64

// millis converts a duration to milliseconds. It rounds up, because 0 would mean no expiry. A negative duration gives
// 0.
func millis(d time.Duration) int64 {
	if d <= 0 {
		return 0
	}
	return int64((d-1)/time.Millisecond) + 1
}
