package watches

import (
	"context"
	"errors"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
)

// probedShardsMin is the minimum number of watched shards for which beginEmptyShards is used.
const probedShardsMin = 64

// beginEmptyShards is a fast path for the initial snapshot. It checks the next shards, and begins the watch of those that
// have no key with the prefix, which is typically most of them. It uses one view and one iterator, so each shard costs
// little more than a key comparison.
func (w *Watch) beginEmptyShards(ctx context.Context) (err error) {
	if w.nextSnapshot < w.nextProbe || len(w.cursors) < probedShardsMin {
		return nil
	}
	w.nextProbe = min(w.nextSnapshot+shardsPerMessageMax, len(w.cursors))
	cursors := w.cursors[w.nextSnapshot:w.nextProbe]
	view, _, err := w.viewAt(ctx, cursors[0].shard())
	if err != nil {
		return err
	}
	defer view.Close()
	viewIndex, err := view.Index()
	if err != nil {
		return err
	}
	histories := make([]machine.ShardHistory, 0, len(cursors))
	for i := range cursors {
		history, historyIndex, _ := w.source.History.Shard(cursors[i].shard())
		if historyIndex != viewIndex {
			// The history no longer matches the view. Leave the remaining shards to reportKeys.
			break
		}
		histories = append(histories, history)
	}
	// Scan at time 0, at which no key is expired, so that the scan never has to skip keys.
	span := machine.Span{Prefix: w.selection.Prefix, KeysOnly: true, Limit: 1}
	scan := machine.NewMultiShardScan(view, 0 /* time */, span, new(machine.Result), 0, cursors[0].shard(), cursors[len(cursors)-1].shard())
	defer func() { err = errors.Join(err, scan.Close()) }()
	for i, history := range histories {
		c := &cursors[i]
		if c.phase != startsWithSnapshot || !c.isServed || !history.Served || scan.Full() {
			continue
		}
		result, err := scan.Scan(machine.Copy{Shard: c.shard(), Incarnation: history.LastIncarnation})
		if err != nil {
			return err
		}
		if result.Count == 0 && len(result.Next) == 0 {
			w.beginShard(c, history.LastVersion)
			w.add(&flotillav1.WatchPart{Kind: flotillav1.WatchPart_STATE_END, Shard: uint64(c.shardID), Version: c.version})
		}
	}
	return nil
}
