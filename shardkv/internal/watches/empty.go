package watches

import (
	"context"
	"errors"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
)

// probedShardsMin is the minimum number of watched shards for which beginEmptyShards is used.
const probedShardsMin = 64

// beginEmptyShards is a fast path for the initial snapshot. It checks the next shards, and begins the watch of those that
// have no key with the prefix, which is typically most of them. It uses one view and one iterator, and does not seek in
// shards that the cache of names shows to be empty.
func (w *Watch) beginEmptyShards(ctx context.Context) (err error) {
	if w.nextSnapshot < w.nextProbe || len(w.cursors) < probedShardsMin {
		return nil
	}
	w.nextProbe = min(w.nextSnapshot+shardsPerMessageMax, len(w.cursors))
	cursors := w.cursors[w.nextSnapshot:w.nextProbe]
	listing := w.loadNames()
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
	// candidates is nil if any shard may have keys.
	var candidates map[shardmap.ShardID]bool
	if listing != nil {
		candidates = listing.Shards(viewIndex, w.sharding)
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
		if candidates == nil || candidates[c.shard()] {
			result, err := scan.Scan(machine.Copy{Shard: c.shard(), Incarnation: history.LastIncarnation})
			if err != nil {
				return err
			}
			if result.Count > 0 || len(result.Next) > 0 {
				continue
			}
		}
		w.beginShard(c, history.LastVersion)
		w.add(&flotillav1.WatchPart{Kind: flotillav1.WatchPart_STATE_END, Shard: uint64(c.shardID), Version: c.version})
	}
	return nil
}

// loadNames tries to cache the names with the watched prefix, if they are not many more than the watched shards. It
// returns the scan that lists them, or nil if the cache cannot help.
func (w *Watch) loadNames() *machine.MergedScan {
	if w.source.Names == nil {
		return nil
	}
	span := machine.Span{Prefix: w.selection.Prefix, Limit: uint64(2 * len(w.cursors))}
	listing := machine.NewMergedScan(w.source.Names, span, true /* onlyIfAllFit */)
	if listing != nil {
		listing.Load(w.source.Replica.View, len(w.cursors))
	}
	return listing
}
