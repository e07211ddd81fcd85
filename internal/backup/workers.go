package backup

import (
	"context"
	"fmt"
	"slices"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/keys/presence"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv/rebuild"
)

// Package client/partition divides a named set of partitions among application processes, called workers. They keep the
// data of their partitions in memory. So they do not see a key that is restored while they run, and overwrite it.

// refuseRunningWorkers returns an error if the restore would bring back data of a set whose workers are running. It writes
// nothing.
func (k *keyLoader) refuseRunningWorkers(ctx context.Context) error {
	return k.loader.eachSlice(ctx, func(ctx context.Context, slice int) error {
		out := outbox{batches: make(map[shardmap.ShardID]*batch)}
		out.send = func(shard shardmap.ShardID, keys []*flotillav1.LoadRecord) error {
			return k.refuseMissingData(ctx, shard, keys)
		}
		isRunning := make(map[presence.Set]bool)
		_, err := k.loader.visitRecordsOfKind(ctx, slice, time.Now().UnixMilli(), false /* wantPages */, func(shard shardmap.ShardID, r rebuild.Record) (err error) {
			set, isData := presence.SetOfData(r.Name)
			if !isData {
				return nil
			}
			if _, isKnown := isRunning[set]; !isKnown {
				if isRunning[set], err = k.hasWorkers(ctx, set); err != nil {
					return fmt.Errorf("nothing was restored: cannot check whether the workers of set %q are running (--accept-loss skips that): %w", set.Name, err)
				}
			}
			if !isRunning[set] {
				return nil
			}
			return out.add(shard, rebuild.Record{Name: r.Name})
		})
		if err != nil {
			return err
		}
		return out.sendAll()
	})
}

// refuseMissingData returns an error if the cluster lacks one of some keys, which are data of running workers.
func (k *keyLoader) refuseMissingData(ctx context.Context, shard shardmap.ShardID, keys []*flotillav1.LoadRecord) error {
	for some := range slices.Chunk(keys, insertRecordsMax) {
		exists, err := k.loader.findKeys(ctx, shard, some)
		if err != nil {
			return err
		}
		if i := slices.Index(exists, false); i >= 0 {
			set, _ := presence.SetOfData(some[i].Name)
			return fmt.Errorf("nothing was restored: the running workers of set %q do not see restored keys, and may overwrite them. "+
				"Stop them first, select other keys, or add --accept-loss", set.Name)
		}
	}
	return nil
}

// hasWorkers reports whether a worker of a set has a lease.
func (k *keyLoader) hasWorkers(ctx context.Context, set presence.Set) (found bool, err error) {
	prefix := set.LeasePrefix()
	err = k.eachKey(ctx, k.loader.sharding.Shard(prefix), prefix, func(*flotillav1.KeyDigest) error {
		found = true
		return nil
	})
	return found, err
}
