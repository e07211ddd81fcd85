package client

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
)

// Clear deletes all keys that Prefix, Range and InShard select. It is atomic within a shard, but not over several shards.
// Without options it deletes all keys of the database. It never deletes keys of TypeEtcd, except that below feature level 9
// a Prefix or Range does.
//
// Clear fails with ErrInvalid if it could delete more than you mean: for Limit, Reverse and After, for an empty Prefix or
// Range, and for an option that is nil or repeated with another value. It ignores KeysOnly and the options of reads.
//
// It returns how many of these keys existed just before the deletion. The number is 0 if the user may not read them, or
// if counting them takes more than half of the call's time.
//
// A Clear of a prefix or a range writes only to the shards that have such keys, if the user may read
// them all. Watchers get no EventClear from the other shards, and receipts of ONCE stay there until they expire.
//
// The cluster records each Clear with its user, and with a time for restoring the keys: see flotilla events --people.
func (c *Client) Clear(ctx context.Context, options ...ScanOption) (uint64, error) {
	n, err := c.clear(ctx, newScanSpec(options))
	if err != nil {
		return 0, fmt.Errorf("clear: %w", err)
	}
	return n, nil
}

func (c *Client) clear(ctx context.Context, spec scanSpec) (uint64, error) {
	if problem := spec.problemForClear(); problem != "" {
		return 0, fmt.Errorf("%w: %s", ErrInvalid, problem)
	}
	spec.mistakes.addIf(spec.keysOnly, "Clear ignores KeysOnly")
	spec.mistakes.addIf(slices.ContainsFunc(spec.readOptions, func(o ReadOption) bool { return o != noSnapshot{} }), "Clear ignores the options of reads")
	spec.warn(&c.mistakeLog, "Clear")
	spec.readOptions = nil // A stale read could take a shard with keys for an empty one.
	ctx, cancel := c.withDefaultTimeout(ctx)
	defer cancel()
	s, err := c.newSweep(ctx, spec)
	if err != nil {
		return 0, err
	}
	deadline, _ := ctx.Deadline()
	countCtx, stop := context.WithTimeout(ctx, time.Until(deadline)/2)
	// Count separately, because a shard deletes a range without looking at its keys.
	n := s.countForClear(countCtx)
	stop()
	// s.moment is the highest hybrid logical timestamp that the count has seen. So a restore to the time began includes all
	// earlier writes.
	began := max(c.options.Clock().UnixMilli(), s.moment)
	newRequest := func(start []byte) *flotillav1.Request { return s.clearRequest(start, began) }
	return n, s.run(ctx, newRequest, func(uint32, *flotillav1.Result) {})
}

// problemForClear says why a Clear with these options could delete more keys than its caller means, or returns "".
func (s *scanSpec) problemForClear() string {
	isRangeUnbounded := len(s.end) == 0 && string(s.start) <= "\x00"
	switch {
	case s.reverse || s.given&(afterOption|limitOption) != 0:
		return "Limit, Reverse and After are for scans: select the keys with Prefix or Range"
	case s.given&prefixOption != 0 && len(s.prefix) == 0, s.given&rangeOption != 0 && isRangeUnbounded:
		return "the Prefix or Range is empty, so it selects all keys: if you mean that, omit the option"
	case s.hasLostOption:
		return "an option is nil, or is given twice with different values"
	}
	return ""
}

// countForClear returns the number of keys, or 0 if the count fails. If it can prove that shards have none, it removes them
// from the sweep, so that they get no write. In such a shard the clear takes effect at the time of the count, when it has
// nothing to delete.
func (s *sweep) countForClear(ctx context.Context) uint64 {
	// A clear of a whole database must visit shards without keys too, as FLUSHDB does. They may have receipts, the records
	// by which the command ONCE detects a retry.
	if !s.spec.isUnbounded() {
		n, err := s.dropEmptyShards(ctx)
		if !errors.Is(err, ErrInvalid) {
			return n
		}
	}
	n, err := s.count(ctx)
	if err != nil {
		return 0
	}
	return n
}

// dropEmptyShards counts the keys, and removes the shards without any from the sweep. If it fails, it removes none. It
// fails with ErrInvalid if the user may read only some keys of the range.
func (s *sweep) dropEmptyShards(ctx context.Context) (total uint64, err error) {
	newRequest := func(start []byte) *flotillav1.Request {
		q := s.countRequest(start)
		q.Ops[0].GetScan().ByShard = true
		return q
	}
	hasKeys := make(map[uint32]bool)
	err = s.run(ctx, newRequest, func(shard uint32, r *flotillav1.Result) {
		total += r.GetCount()
		// Several pages are no snapshot of the shard, so they cannot prove that it was ever empty.
		if r.GetCount() > 0 || len(r.GetNext()) > 0 {
			hasKeys[shard] = true
		}
	})
	switch {
	case err != nil:
		return 0, err
	case len(hasKeys) == 0:
		// Keep one shard, so that the clear still fails if the user may not write, or if the cluster is frozen.
		s.shards = s.shards[:1]
	default:
		s.shards = slices.Sorted(maps.Keys(hasKeys))
	}
	return total, nil
}

func (s *sweep) clearRequest(start []byte, beganMs int64) *flotillav1.Request {
	if s.client.database == 0 && len(start) == 0 {
		// A clear without bounds would affect all databases, so start at the smallest possible key.
		start = []byte{0}
	}
	clearOp := &flotillav1.Clear{Start: start, End: s.spec.end, Prefix: s.spec.prefix, BeganMs: beganMs}
	return writeRequest(&flotillav1.Op{Op: &flotillav1.Op_Clear{Clear: clearOp}})
}
