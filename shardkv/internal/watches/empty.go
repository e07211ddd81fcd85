package watches

import (
	"context"
	"errors"
	"slices"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
)

const (
	// probedShardsMin is the minimum number of watched shards for which beginEmptyShards is used.
	probedShardsMin = 64
	// Up to one in shardsPerTrustedCandidate shards is assumed to have keys, if the cache has names for it.
	shardsPerTrustedCandidate = 8
)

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
	probe := emptinessProbe{view: view, prefix: w.selection.Prefix, lastShard: cursors[len(cursors)-1].shard()}
	if listing != nil {
		probe.candidates = listing.Shards(viewIndex, w.sharding)
		probe.trustsCandidates = probe.candidates != nil && len(probe.candidates) <= len(w.cursors)/shardsPerTrustedCandidate
	}
	defer func() { err = errors.Join(err, probe.close()) }()
	// parts has the memory for the two parts of each shard.
	parts := make([]flotillav1.WatchPart, 2*len(histories))
	w.pending.parts = slices.Grow(w.pending.parts, len(parts))
	for i, history := range histories {
		c := &cursors[i]
		if c.phase != startsWithSnapshot || !c.isServed || !history.Served || history.Quarantined {
			continue
		}
		isEmpty, err := probe.isEmpty(machine.Copy{Shard: c.shard(), Incarnation: history.LastIncarnation})
		if err != nil {
			return err
		}
		if !isEmpty {
			continue
		}
		c.phase = begun
		c.version = history.LastVersion
		for j, kind := range [...]flotillav1.WatchPart_Kind{flotillav1.WatchPart_BEGIN, flotillav1.WatchPart_STATE_END} {
			part := &parts[2*i+j]
			part.Kind, part.Shard, part.Version = kind, uint64(c.shardID), c.version
			w.add(part)
		}
	}
	return nil
}

// emptinessProbe finds out which shards of a view have no key with a prefix.
type emptinessProbe struct {
	view      *statestore.View
	prefix    []byte
	lastShard shardmap.ShardID
	// candidates includes all shards with such keys. If it is nil, any shard may have some.
	candidates map[shardmap.ShardID]bool
	// trustsCandidates is true if the candidates are so few that it does not matter whether their keys still exist.
	trustsCandidates bool
	// scan is nil until the first seek.
	scan *machine.MultiShardScan
}

// isEmpty returns false if it does not know. The copies must be passed in ascending order.
func (p *emptinessProbe) isEmpty(c machine.Copy) (bool, error) {
	if p.candidates != nil && !p.candidates[c.Shard] {
		return true, nil
	}
	if p.trustsCandidates {
		return false, nil
	}
	if p.scan == nil {
		// Scan at time 0, at which no key is expired, so that the scan never has to skip keys.
		span := machine.Span{Prefix: p.prefix, KeysOnly: true, Limit: 1}
		p.scan = machine.NewMultiShardScan(p.view, 0 /* time */, span, 0 /* keysMax */, c.Shard, p.lastShard)
	}
	if p.scan.Full() {
		return false, nil
	}
	result, err := p.scan.Scan(c)
	return result.Count == 0 && len(result.Next) == 0, err
}

func (p *emptinessProbe) close() error {
	if p.scan == nil {
		return nil
	}
	return p.scan.Close()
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
