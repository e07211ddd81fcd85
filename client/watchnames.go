package client

import (
	"context"
	"fmt"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/protocol"
)

// WatchNames watches which keys change in all databases, for programs that keep a cache. It costs less than WatchPrefix, because
// events have no values and the current keys are never sent. It needs feature level 3, and cannot be resumed from a token.
//
// It returns at once. The watch of each shard begins with an EventComplete, and reports all changes from then on. An EventReset means
// that it is interrupted, for example by an election. Changes are late then, and some may be missing until the next EventComplete.
// An EventClear does not say which keys are gone.
func (c *Client) WatchNames(ctx context.Context) (*Watcher, error) {
	return c.WatchNamesWithPrefix(ctx, "")
}

// WatchNamesWithPrefix is WatchNames for the keys of database 0 that have a prefix. An empty one means all keys of all databases.
func (c *Client) WatchNamesWithPrefix(ctx context.Context, prefix string) (*Watcher, error) {
	m, err := c.WaitMap(ctx)
	if err == nil && m.Level < protocol.Level3 {
		err = fmt.Errorf("%w: the upgrade of the cluster is not finished: run flotilla upgrade finish", ErrInvalid)
	}
	var w *Watcher
	if err == nil {
		w, err = c.newWatcher(ctx, watchSpec{names: true, prefix: []byte(prefix), start: flotillav1.WatchFrom_NOW}, nil)
	}
	if err != nil {
		return nil, fmt.Errorf("watch names: %w", err)
	}
	return w, nil
}

// interrupt tells that a shard's watch of names has failed.
func (s *watchStream) interrupt(sh *watchShard) {
	sh.continuous = false
	s.mark(sh, EventReset)
}

// resume tells that a shard's watch of names has begun, unless it has only gone to another stream.
func (s *watchStream) resume(sh *watchShard) {
	if !sh.continuous {
		sh.continuous = true
		s.mark(sh, EventComplete)
	}
}

// mark queues an event without a key. It does not get lost if the stream has ended.
func (s *watchStream) mark(sh *watchShard, kind EventKind) {
	select {
	case s.watcher.items <- watchItem{shard: sh.id, events: []Event{{Kind: kind, Shard: int(sh.id), Version: sh.version}}, through: sh.version}:
	case <-s.watcher.ctx.Done():
	}
}
