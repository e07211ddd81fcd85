package client

import (
	"context"
	"fmt"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
)

// WatchNames reports which keys change, in all databases. It is for applications that keep a cache. It costs less than
// WatchPrefix, because events have no values and the current keys are never sent. It cannot be resumed from a token.
//
// It does not wait for the watch to begin. For each shard, an EventComplete says that all later changes are reported.
// An EventReset means that the shard's watch is interrupted, for example by an election. Until the next EventComplete,
// changes may be delayed or missing. An EventClear does not say which keys were deleted.
func (c *Client) WatchNames(ctx context.Context) (*Watcher, error) {
	return c.WatchNamesWithPrefix(ctx, "")
}

// WatchNamesWithPrefix is like WatchNames, but only for the keys of database 0 that have the prefix. An empty prefix
// means all keys of all databases.
func (c *Client) WatchNamesWithPrefix(ctx context.Context, prefix string) (*Watcher, error) {
	c.mistakeLog.warnIf(isPattern(prefix), "WatchNamesWithPrefix", patternPrefix)
	if prefix != "" && c.database != 0 {
		return nil, fmt.Errorf("watch names: %w: a prefix can only select keys of database 0", ErrInvalid)
	}
	w, err := c.newWatcher(ctx, watchSpec{namesOnly: true, prefix: []byte(prefix), start: flotillav1.WatchFrom_NOW}, nil)
	if err != nil {
		return nil, fmt.Errorf("watch names: %w", err)
	}
	return w, nil
}

// reportInterruption queues the EventReset with which WatchNames reports that a shard's watch has failed.
func (s *watchStream) reportInterruption(sh *watchShard) {
	sh.continuous = false
	s.queueMarker(sh, EventReset)
}

// reportResumption queues the EventComplete with which WatchNames reports that a shard's watch has begun. It does nothing if the
// shard has only changed streams without an interruption.
func (s *watchStream) reportResumption(sh *watchShard) {
	if !sh.continuous {
		sh.continuous = true
		s.queueMarker(sh, EventComplete)
	}
}

// queueMarker queues an event without a key, even if the stream has ended.
func (s *watchStream) queueMarker(sh *watchShard, kind EventKind) {
	select {
	case s.watcher.items <- watchItem{shard: sh.id, events: []Event{{Kind: kind, Shard: int(sh.id), Version: sh.version}}, lastVersion: sh.version}:
	case <-s.watcher.ctx.Done():
	}
}
