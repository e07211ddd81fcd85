package client

import (
	"context"
	"errors"
	"fmt"

	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/internal/keys/snapshot"
)

// A scan first tries to read all its keys before it yields one, because it can then do without a view, and can start again.
// It gives that up beyond these limits.
const (
	bufferedKeysMax  = 4096
	bufferedBytesMax = 8 << 20
)

var errLongScan = errors.New("the scan is too long to be buffered")

// scopeOf returns the scope of a scan of the given shards, which are all or one.
func scopeOf(c *Client, spec *scanSpec, shards []uint32) snapshot.Scope {
	scope := snapshot.Scope{Prefix: keyname.InDatabase(c.database, spec.prefix)}
	if len(shards) == 1 {
		scope.Shards = shards
	}
	return scope
}

// scanTogether is scan for a client that needs a snapshot.
func scanTogether(ctx context.Context, c *Client, spec scanSpec, scope snapshot.Scope, yield func(Item) bool) error {
	items, err := scanBuffered(ctx, c, spec, scope)
	if !errors.Is(err, errLongScan) {
		for i := 0; i < len(items) && err == nil; i++ {
			if !yield(items[i]) {
				return errScanStopped
			}
		}
		return err
	}
	var lastKey string
	read := snapshotRead{client: c, scope: scope, isLong: true, mayRepeat: func() bool { return lastKey == "" }}
	read.prefersFollowers = readRequest(spec.readOptions).Follower
	err = read.inView(ctx, func(at *Client) error {
		return at.scan(ctx, spec, func(item Item) bool {
			lastKey = item.Key
			return yield(item)
		})
	})
	if errors.Is(err, ErrViewLost) && lastKey != "" {
		return &ScanInterruptedError{LastKey: lastKey, cause: err}
	}
	return err
}

// ScanInterruptedError reports a Scan that has lost its view after it had yielded keys. It matches ErrViewLost.
type ScanInterruptedError struct {
	// LastKey is the last key that the scan has yielded. Pass it to After to read the other keys, as of a later moment.
	LastKey string
	cause   error
}

// Error gives the cause, and says how to go on.
func (e *ScanInterruptedError) Error() string {
	return fmt.Sprintf("%v; to read the other keys as of a later moment, repeat the scan with After(%q)", e.cause, clip(e.LastKey))
}

// Unwrap returns the cause.
func (e *ScanInterruptedError) Unwrap() error { return e.cause }

// scanBuffered returns all keys of a scan as of one moment, or errLongScan.
func scanBuffered(ctx context.Context, c *Client, spec scanSpec, scope snapshot.Scope) (items []Item, err error) {
	hasLimit := spec.limit > 0
	if spec.limit > bufferedKeysMax || (!hasLimit && spec.isUnbounded() && len(scope.Shards) == 0) {
		return nil, errLongScan
	}
	spec.mustBeShort = !hasLimit
	read := func(at *Client) (err error) {
		items, err = collect(ctx, at, spec)
		return err
	}
	if hasLimit {
		err = readTogether(ctx, c, scope, read)
	} else if err = (snapshotRead{client: c, scope: scope}).checked(ctx, read); errors.Is(err, snapshot.ErrChanged) {
		err = errLongScan // Its length is unknown, so its view should have spares.
	}
	return items, err
}

// collect returns all keys of a scan, or errLongScan.
func collect(ctx context.Context, c *Client, spec scanSpec) (items []Item, err error) {
	bytes := 0
	err = c.scan(ctx, spec, func(item Item) bool {
		items = append(items, item)
		bytes += len(item.Key) + len(item.Value)
		return len(items) <= bufferedKeysMax && bytes <= bufferedBytesMax
	})
	if errors.Is(err, errScanStopped) {
		return nil, errLongScan
	}
	return items, err
}
