package client

import (
	"bytes"
	"errors"
	"fmt"
	"iter"
	"maps"
	"slices"
	"strings"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/protocol"
)

// txRangeKeysMax limits the keys in the ranges of a commit, because the other writes of a group wait while it counts them.
const txRangeKeysMax = 10_000

var (
	errRangesTooLarge = fmt.Errorf("%w: a transaction with writes or conditions may scan and count up to %d keys", ErrInvalid, txRangeKeysMax)
	errRangeCommand   = fmt.Errorf("%w: the transaction must read a range before it changes a collection in it", ErrInvalid)
)

// Scan is like [Client.Scan], as a part of the transaction. It sees the transaction's earlier Puts and Deletes, and fails
// if that has changed a collection in the range. A ReadOption has no effect. After an error the attempt has failed.
//
// It is a conflict if another client changes, adds or deletes a key of the range. With a Limit or an early break, the
// range ends at the last key that was yielded. If the transaction has writes or conditions, its ranges may have 10,000 keys together.
//
// Use a Prefix with a whole tag, such as "account{ada}". Any other range takes a view, and the commit needs all groups.
func (tx *Tx) Scan(options ...ScanOption) iter.Seq2[Item, error] {
	spec := newScanSpec(options)
	spec.warn(&tx.client.mistakeLog, "Tx.Scan")
	return func(yield func(Item, error) bool) {
		if err := tx.failIf("scan", tx.scan(spec, func(item Item) bool { return yield(item, nil) })); err != nil {
			yield(Item{}, err)
		}
	}
}

// Count is like [Client.Count], as a part of the transaction; see [Tx.Scan]. A change of a value is no conflict, unless
// the transaction has written to the range before.
func (tx *Tx) Count(options ...ScanOption) (uint64, error) {
	spec := newScanSpec(options)
	spec.warn(&tx.client.mistakeLog, "Tx.Count")
	tx.client.mistakeLog.warnIf(spec.limit > 0, "Tx.Count", "Count ignores Limit, and counts all keys of the range")
	n, err := tx.count(spec)
	return n, tx.failIf("count", err)
}

// failIf makes the attempt fail if err is not nil, and returns the error for the application.
func (tx *Tx) failIf(call string, err error) error {
	if err == nil {
		return nil
	}
	if tx.err == nil {
		tx.err = fmt.Errorf("%s: %w", call, err)
	}
	return tx.err
}

// txRange is a range that an attempt has read.
type txRange struct {
	// spec has the bounds and the order.
	spec   scanSpec
	shards []uint32
	// keys has the stored keys in that order, but at most one more than a commit can have.
	keys []rangeKey
	// isCounted is true if the attempt depends only on the number of keys.
	isCounted bool
}

type rangeKey struct {
	name    string
	version uint64
}

func (r *txRange) add(item Item) {
	if len(r.keys) <= txRangeKeysMax {
		r.keys = append(r.keys, rangeKey{item.Key, item.Version})
	}
}

// endAt leaves out the keys that come after a key.
func (r *txRange) endAt(key string) {
	if r.spec.reverse {
		r.spec.start = []byte(key)
	} else {
		r.spec.keepBelow(key + "\x00")
	}
	r.keys = slices.DeleteFunc(r.keys, func(k rangeKey) bool { return r.spec.precedes(key, k.name) })
}

func (tx *Tx) scan(spec scanSpec, yield func(Item) bool) error {
	written, err := tx.writesIn(&spec)
	if err != nil {
		return err
	}
	limit, yielded, isStopped, lastKey := spec.limit, 0, false, ""
	if limit > 0 {
		spec.limit += len(written)
	}
	emit := func(item Item) {
		yielded++
		lastKey = item.Key
		isStopped = !yield(item) || yielded == limit
	}
	// emitWritten emits the transaction's own keys up to a stored one, and reports whether that was among them.
	emitWritten := func(stored *Item) (isReplaced bool) {
		for !isStopped && len(written) > 0 && (stored == nil || !spec.precedes(stored.Key, written[0].Key)) {
			item := written[0]
			written = written[1:]
			isReplaced = stored != nil && item.Key == stored.Key
			if item.Value == nil {
				continue
			}
			if item.Value = bytes.Clone(item.Value); spec.keysOnly {
				item.Value = nil
			}
			emit(item)
		}
		return isReplaced
	}
	r, err := tx.readRange(spec, func(stored Item) bool {
		if isReplaced := emitWritten(&stored); !isReplaced && !isStopped {
			emit(stored)
		}
		return !isStopped
	})
	if err != nil {
		return err
	}
	if emitWritten(nil); isStopped {
		r.endAt(lastKey)
	}
	return nil
}

func (tx *Tx) count(spec scanSpec) (uint64, error) {
	written, err := tx.writesIn(&spec)
	if err != nil {
		return 0, err
	}
	spec.keysOnly, spec.reverse, spec.limit = true, false, txRangeKeysMax+1
	r, err := tx.readRange(spec, func(Item) bool { return true })
	if err != nil {
		return 0, err
	}
	r.isCounted = len(written) == 0
	n := uint64(len(r.keys))
	if n > txRangeKeysMax && len(written) > 0 {
		return 0, errRangesTooLarge
	}
	if n > txRangeKeysMax {
		s, err := tx.view.client.newSweep(tx.ctx, r.spec)
		if err != nil {
			return 0, err
		}
		return s.count(tx.ctx)
	}
	for _, item := range written {
		if _, isStored := slices.BinarySearchFunc(r.keys, item.Key, func(k rangeKey, key string) int { return strings.Compare(k.name, key) }); isStored {
			n--
		}
		if item.Value != nil {
			n++
		}
	}
	return n, nil
}

// writesIn returns the last Put or Delete of each key in a range, in the order of the scan.
func (tx *Tx) writesIn(spec *scanSpec) (written []Item, err error) {
	if tx.hasReturned {
		return nil, errTxEnded
	}
	if tx.err != nil {
		return nil, tx.err
	}
	if _, err := tx.client.WaitMap(tx.ctx); err != nil {
		return nil, err
	}
	for _, name := range slices.Sorted(maps.Keys(tx.keys)) {
		switch k := tx.keys[name]; {
		case !spec.contains(name) || (spec.onlyShard >= 0 && int(shardOfKey(tx.client, []byte(name))) != spec.onlyShard):
		case k.isChangedByCommand:
			return nil, fmt.Errorf("%w: %q", errRangeCommand, clip(name))
		case k.lastWrite != nil:
			written = append(written, *k.lastWrite)
		}
	}
	if spec.reverse {
		slices.Reverse(written)
	}
	return written, nil
}

// readRange passes the stored keys of a range to visit, as of the moment of the attempt's other reads.
func (tx *Tx) readRange(spec scanSpec, visit func(Item) bool) (*txRange, error) {
	spec.readOptions = nil
	tx.turns.beginRead()
	r, items, err := tx.beginRange(spec)
	tx.turns.startClock()
	if err != nil {
		return nil, err
	}
	tx.ranges = append(tx.ranges, r)
	tx.view.readCount += readsPerRange
	if at := tx.view.client; at != nil {
		err = at.scan(tx.ctx, spec, func(item Item) bool { r.add(item); return visit(item) })
		if errors.Is(err, errScanStopped) {
			err = nil
		}
		return r, err
	}
	// The function visit may read further keys, and those must fit the items that it has yet to get.
	for _, item := range items {
		r.add(item)
	}
	if len(items) > 0 && len(items) == spec.limit {
		r.endAt(items[len(items)-1].Key)
	}
	tx.view.readCount += len(items)
	for i := 0; i < len(items) && visit(items[i]); i++ {
	}
	return r, nil
}

// beginRange reads a short range in one shard. For any other it makes the attempt use a view.
func (tx *Tx) beginRange(spec scanSpec) (r *txRange, items []Item, err error) {
	m := tx.client.Map()
	if m.Level < protocol.Level9 {
		return nil, nil, errNoViews
	}
	r = &txRange{spec: spec}
	if r.shards, err = spec.shards(m); err != nil {
		return nil, nil, err
	}
	if len(r.shards) > 1 || tx.hasReadCollections() {
		return r, nil, tx.enterView()
	}
	if err := tx.enterViewIfLarge(); err != nil || tx.view.client != nil {
		return r, nil, err
	}
	oldKeys := tx.keysRead()
	err = tx.readBesideRanges(slices.Clone(r.shards), oldKeys, func(at *Client) (err error) {
		if err := tx.readKeys(at, oldKeys, nil); err != nil {
			return err
		}
		items, err = collect(tx.ctx, at, spec)
		return err
	})
	if errors.Is(err, errLongScan) {
		return r, nil, tx.enterView()
	}
	return r, items, err
}

func (tx *Tx) hasReadCollections() bool {
	return slices.ContainsFunc(tx.steps, func(s txStep) bool { return s.replyDigest != nil })
}

// checkRanges returns errConflict if a client finds other keys in a range than the attempt has.
func (tx *Tx) checkRanges(at *Client) error {
	for _, r := range tx.ranges {
		if len(r.keys) > txRangeKeysMax {
			return errRangesTooLarge
		}
		spec, now := r.spec, txRange{}
		spec.keysOnly, spec.limit = true, len(r.keys)+1
		if err := at.scan(tx.ctx, spec, func(item Item) bool { now.add(item); return true }); err != nil {
			return err
		}
		if len(now.keys) != len(r.keys) || (!r.isCounted && !slices.Equal(now.keys, r.keys)) {
			return errConflict
		}
	}
	return nil
}

// rangeChecks returns the compares that hold as long as the ranges are unchanged.
func (tx *Tx) rangeChecks() (checks []*flotillav1.Compare, err error) {
	keyCount := 0
	for _, r := range tx.ranges {
		if keyCount += len(r.keys); keyCount > txRangeKeysMax {
			return nil, errRangesTooLarge
		}
		counts := make(map[uint32]uint64)
		for _, k := range r.keys {
			counts[shardOfKey(tx.client, []byte(k.name))]++
			if !r.isCounted {
				checks = append(checks, VersionIs(k.name, k.version).wire)
			}
		}
		for _, shard := range r.shards {
			bounds := &flotillav1.Compare_Range{Shard: uint64(shard), Start: r.spec.start, End: r.spec.end, Prefix: r.spec.prefix}
			checks = append(checks, &flotillav1.Compare{Target: flotillav1.Compare_COUNT, Range: bounds, Version: counts[shard]})
		}
	}
	return checks, nil
}
