package virtual

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"strings"
	"time"

	"github.com/flotilla-kv/flotilla/client"
)

const deletedPrefix = "d/"

// deletionChecker uses a mirror and a watch to track keys that are created and removed.
type deletionChecker struct {
	*ledger
	kv     *client.Client
	mirror *client.Mirror
	watch  *client.Watcher
	// watched maps each key that exists according to the watch to its shard.
	watched map[string]int
}

// checkDeletedKeys starts to watch a prefix. The returned function creates keys in both groups, and removes them in
// turn by delete, clear and expiry.
func (l *ledger) checkDeletedKeys() (run func()) {
	d := &deletionChecker{ledger: l, kv: l.clientAt("10.3.8.1"), watched: make(map[string]int)}
	var err error
	d.mirror, err = d.kv.Mirror(l.t.Context(), deletedPrefix)
	mustSucceed(l.t, err)
	d.watch, err = d.kv.WatchPrefix(l.t.Context(), deletedPrefix)
	mustSucceed(l.t, err)
	return func() {
		eventKinds := []client.EventKind{client.EventDelete, client.EventClear, client.EventExpired}
		for i := 0; i < len(eventKinds) || l.ctx.Err() == nil; i++ {
			removal := eventKinds[i%len(eventKinds)]
			err := d.createAndRemove(fmt.Sprint(deletedPrefix, i, "/"), removal)
			if !l.ensure(err == nil, "mirrors and watches follow deletions", removal, err) {
				return
			}
			time.Sleep(3 * callInterval)
		}
	}
}

func (d *deletionChecker) createAndRemove(prefix string, removal client.EventKind) error {
	ctx, cancel := context.WithTimeout(d.t.Context(), 2*recoveryMax)
	defer cancel()
	update := func(write func(tx *client.Tx, key string)) error {
		return d.kv.Update(ctx, func(tx *client.Tx) error {
			for _, tag := range d.tags {
				write(tx, prefix+tag)
			}
			return nil
		})
	}
	err := update(func(tx *client.Tx, key string) { tx.Put(key, nil) })
	if err = errors.Join(err, d.awaitKeys(ctx, len(d.tags), removal)); err != nil {
		return err
	}
	switch removal {
	case client.EventDelete:
		err = update(func(tx *client.Tx, key string) { tx.Delete(key) })
	case client.EventExpired:
		err = update(func(tx *client.Tx, key string) { tx.Put(key, nil, client.TTL(callInterval)) })
	default:
		for retry := true; retry; retry = err != nil && ctx.Err() == nil {
			time.Sleep(callInterval)
			_, err = d.kv.Clear(ctx, client.Prefix(prefix))
		}
	}
	return errors.Join(err, d.awaitKeys(ctx, 0, removal))
}

// awaitKeys waits until the watch and the mirror have n keys. removal is the kind of event that is expected to remove
// keys.
func (d *deletionChecker) awaitKeys(ctx context.Context, n int, removal client.EventKind) error {
	for loading := make(map[int]bool); len(d.watched) != n || len(loading) > 0; {
		e, err := d.watch.Next(ctx)
		if err != nil {
			return fmt.Errorf("the watch has %v, want %d keys: %w", d.watched, n, err)
		}
		switch e.Kind {
		case client.EventPut:
			d.watched[e.Key] = e.Shard
		case client.EventReset:
			loading[e.Shard] = true
			maps.DeleteFunc(d.watched, func(_ string, shard int) bool { return shard == e.Shard })
		case client.EventComplete:
			delete(loading, e.Shard)
		case client.EventClear:
			maps.DeleteFunc(d.watched, func(key string, shard int) bool { return shard == e.Shard && strings.HasPrefix(key, e.Prefix) })
		default:
			// After a reset, the snapshot omits expired keys, even if their expiry events arrive later.
			_, existed := d.watched[e.Key]
			wasRemoved := existed && e.Kind == removal
			hasExpired := !existed && e.Kind == client.EventExpired
			d.ensure(wasRemoved || hasExpired, "a watch says how a key has gone", e, removal)
			delete(d.watched, e.Key)
		}
	}
	for changed := d.mirror.Changed(); len(d.mirror.Items()) != n; changed = d.mirror.Changed() {
		select {
		case <-changed:
		case <-ctx.Done():
			return fmt.Errorf("the mirror has %v, want %d keys", d.mirror.Items(), n)
		}
	}
	return nil
}
