package watches

import (
	"context"
	"errors"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
)

// probedShardsMin is the minimum number of watched shards for which beginEmpty is used.
const probedShardsMin = 64

// beginEmpty is a fast path for the initial snapshot. It checks the next shards, and begins the watch of those that
// have no key with the prefix, which is typically most of them. It uses one view and one iterator, so each shard costs
// little more than a key comparison.
func (w *Watch) beginEmpty(ctx context.Context) (err error) {
	if w.keysFrom < w.probedTo || len(w.cursors) < probedShardsMin {
		return nil
	}
	w.probedTo = min(w.keysFrom+beginsAtOnce, len(w.cursors))
	next := w.cursors[w.keysFrom:w.probedTo]
	view, _, err := w.viewAt(ctx, next[0].shard())
	if err != nil {
		return err
	}
	defer view.Close()
	at, err := view.Index()
	if err != nil {
		return err
	}
	standings := make([]machine.ShardHistory, 0, len(next))
	for i := range next {
		now, applied, _ := w.source.History.Shard(next[i].shard())
		if applied != at {
			// The history no longer matches the view. Leave the remaining shards to reportKeys.
			break
		}
		standings = append(standings, now)
	}
	// Scan at time 0, at which no key is expired, so that the scan never has to skip keys.
	span := machine.Span{Prefix: w.selection.Prefix, KeysOnly: true, Limit: 1}
	scan := machine.NewFurtherScan(view, 0, span, new(machine.Result), 0, next[0].shard(), next[len(next)-1].shard())
	defer func() { err = errors.Join(err, scan.Close()) }()
	for i, now := range standings {
		c := &next[i]
		if c.phase != startsWithKeys || !c.served || !now.Served || scan.Full() {
			continue
		}
		found, err := scan.Scan(machine.Copy{Shard: c.shard(), Incarnation: now.Copy})
		if err != nil {
			return err
		}
		if found.Count == 0 && len(found.Next) == 0 {
			w.beginShard(c, now.Through)
			w.add(&flotillav1.WatchPart{Kind: flotillav1.WatchPart_STATE_END, Shard: uint64(c.id), Version: c.version})
		}
	}
	return nil
}
