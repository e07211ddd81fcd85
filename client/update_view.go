package client

import (
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/flotilla-kv/flotilla/internal/keys/snapshot"
	"github.com/flotilla-kv/flotilla/internal/protocol"
)

// All reads of an attempt must see one moment. At first each read checks the earlier ones again, which needs only their
// groups. That costs more with each read, so a large attempt opens a view, checks its earlier reads there once, and reads
// from the view from then on. The commit checks all reads in either case.

const (
	// recheckedReadsMax is the number of earlier reads from which an attempt opens a view.
	recheckedReadsMax = 64
	// optionalViewTimeout is how long an attempt waits for a view that it can do without. A view needs all groups.
	optionalViewTimeout = time.Second
)

// txView is the view of an attempt.
type txView struct {
	// client is nil unless the attempt reads from a view.
	client  *Client
	release func()
	// readCount counts the keys, ranges and commands that the attempt has read.
	readCount int
	// isWanted is true once this attempt or an earlier one has asked for a view. The next one then begins with it.
	isWanted bool
	// hasFailed is true if an optional view could not be opened.
	hasFailed bool
}

func (v *txView) close() {
	if v.client != nil {
		v.release()
		v.client = nil
	}
}

// enterViewIfLarge is enterView for an attempt that could go on without one.
func (tx *Tx) enterViewIfLarge() error {
	v := &tx.view
	isLarge := v.isWanted || v.readCount >= recheckedReadsMax
	if m := tx.client.Map(); !isLarge || v.client != nil || v.hasFailed || m == nil || m.Level < protocol.Level9 {
		return nil
	}
	ctx, cancel := context.WithTimeout(tx.ctx, optionalViewTimeout)
	defer cancel()
	if v.hasFailed = tx.openView(ctx) != nil; v.hasFailed {
		return nil
	}
	return tx.checkInView()
}

// enterView makes all further reads use a view.
func (tx *Tx) enterView() error {
	if tx.view.client != nil {
		return nil
	}
	if err := tx.openView(tx.ctx); err != nil {
		return err
	}
	return tx.checkInView()
}

func (tx *Tx) openView(ctx context.Context) error {
	view, release, err := snapshotRead{client: tx.client, isLong: true}.openView(ctx)
	if tx.view.isWanted = err == nil; err == nil {
		tx.view.client, tx.view.release = tx.client.at(view), release
	}
	return err
}

// checkInView returns errConflict unless all earlier reads have the same results in the view.
func (tx *Tx) checkInView() error {
	at := tx.view.client
	if err := tx.checkRanges(at); err != nil {
		return err
	}
	if err := tx.readKeys(at, tx.keysRead(), nil); err != nil {
		return err
	}
	for _, key := range slices.Sorted(maps.Keys(tx.keys)) {
		if tx.keys[key].isObserved {
			if _, err := tx.rehearseInView(key, nil); err != nil {
				return err
			}
		}
	}
	return nil
}

// readBesideRanges calls the function read at a moment at which the earlier ranges are unchanged. Each is in one shard. shards
// and keys say what the function reads.
func (tx *Tx) readBesideRanges(shards []uint32, keys []string, read func(at *Client) error) error {
	c, scope := tx.client, make(map[uint32]bool)
	for _, r := range tx.ranges {
		shards = append(shards, r.shards...)
	}
	for _, shard := range shards {
		scope[shard] = true
	}
	for _, key := range keys {
		scope[shardOfKey(c, []byte(key))] = true
	}
	return readTogether(tx.ctx, c, snapshot.Scope{Shards: slices.Sorted(maps.Keys(scope))}, func(at *Client) error {
		if err := tx.checkRanges(at); err != nil {
			return err
		}
		return read(at)
	})
}

// isConflict reports whether another attempt may succeed after an error.
func isConflict(err error) bool { return errors.Is(err, errConflict) || errors.Is(err, ErrViewLost) }
