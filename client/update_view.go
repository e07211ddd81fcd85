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
	// optionalViewPause is how long a client asks for no such view after it has failed to get one.
	optionalViewPause = 5 * time.Second
	// readsPerRange is what a range counts as. Each later read checks it with a request of its own.
	readsPerRange = 16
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
	// hasFailed is true if an optional view could not be opened, or an earlier attempt has lost its view.
	hasFailed bool
}

// next returns the view of the next attempt, given the error of this one.
func (v *txView) next(err error) txView {
	return txView{isWanted: v.isWanted, hasFailed: v.hasFailed || errors.Is(err, ErrViewLost)}
}

func (v *txView) close() {
	if v.client != nil {
		v.release()
		v.client = nil
	}
}

// enterViewIfLarge is enterView for an attempt that could go on without one.
func (tx *Tx) enterViewIfLarge() error {
	c, v := tx.client, &tx.view
	isLarge := v.isWanted || v.readCount >= recheckedReadsMax
	if m := c.Map(); !isLarge || v.client != nil || v.hasFailed || m == nil || m.Level < protocol.Level9 {
		return nil
	}
	if failedAt := c.views.optionalFailedAt.Load(); failedAt != nil && time.Since(*failedAt) < optionalViewPause {
		return nil
	}
	timeout := optionalViewTimeout
	if deadline, ok := tx.ctx.Deadline(); ok {
		timeout = min(timeout, time.Until(deadline)/4)
	}
	ctx, cancel := context.WithTimeout(tx.ctx, timeout)
	defer cancel()
	if v.hasFailed = tx.openView(ctx) != nil; v.hasFailed {
		c.views.optionalFailedAt.Store(new(time.Now()))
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
		tx.view.client, tx.view.release = withSnapshot(tx.client, view), release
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
	s := snapshotRead{client: c, scope: snapshot.Scope{Shards: slices.Sorted(maps.Keys(scope))}, hasSeveralRequests: len(tx.ranges)+len(keys) > 0}
	return s.run(tx.ctx, func(at *Client) error {
		if err := tx.checkRanges(at); err != nil {
			return err
		}
		return read(at)
	})
}

// checkConditionsInView is commitReads for an attempt with ranges, which no single request can check.
func (tx *Tx) checkConditionsInView() error {
	if err := tx.enterView(); err != nil {
		return err
	}
	keys, _, err := tx.view.client.readCompared(tx.ctx, tx.conditions)
	if err != nil {
		return err
	}
	return tx.conditionError(keys)
}
