package backup

import (
	"context"
	"fmt"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// Without --keep-existing, a restore into a serving cluster first checks that its selected keys equal the backup's.

// presentKeys counts the keys selected for a restore that the cluster already has in a slice (the shards restored together).
type presentKeys struct {
	all int64
	// lasting leaves out the keys that may expire during the restore.
	lasting int64
}

// countEqualKeys returns an error if a selected key in a slice of the cluster differs from the backup. A key that lives
// only as long as some client runs, such as a lock, matters only if the restore would write one of its name.
func (k *keyLoader) countEqualKeys(ctx context.Context, i int) (n presentKeys, err error) {
	owned := ownedKeys{backup: k.loader.source.cluster}
	check := func(key *flotillav1.KeyDigest) error {
		if !k.Keys.contains(key.GetName()) {
			return nil
		}
		if mayIgnore, err := owned.mayIgnore(key); err != nil || mayIgnore {
			return err
		}
		n.all++
		if key.GetExpireAt() == 0 || key.GetExpireAt() > k.expiryCutoff {
			n.lasting++
		}
		return k.checkEqualsBackup(key)
	}
	for _, shard := range k.loader.targetShards(i) {
		if !k.Keys.hasShard(shard) {
			continue
		}
		for _, prefix := range k.Keys.storedPrefixes() {
			if err := k.eachKey(ctx, shard, prefix, check); err != nil {
				return n, err
			}
		}
	}
	return n, nil
}

// eachKey visits the cluster's keys in a shard whose stored names begin with prefix.
func (k *keyLoader) eachKey(ctx context.Context, shard shardmap.ShardID, prefix []byte, visit func(*flotillav1.KeyDigest) error) error {
	q := &flotillav1.ListKeysRequest{ClusterId: k.loader.clusterID, Shard: uint32(shard), Prefix: prefix}
	for hasMore := true; hasMore; {
		var page *flotillav1.ListKeysResponse
		err := k.loader.AskOwner(ctx, shard, func(ctx context.Context, group uint64, leader flotillav1.BackupClient) (_ flotillav1.Code, err error) {
			q.Group = group
			page, err = leader.ListKeys(ctx, q)
			return page.GetCode(), ResponseError(page, err)
		})
		if err != nil {
			return err
		}
		for _, key := range page.GetKeys() {
			q.After = key.GetName()
			if err := visit(key); err != nil {
				return err
			}
		}
		hasMore = page.GetMore() && len(page.GetKeys()) > 0
	}
	return nil
}

// checkEqualsBackup returns an error if a key in the cluster differs from the backup.
func (k *keyLoader) checkEqualsBackup(key *flotillav1.KeyDigest) error {
	// An earlier restore has given the pages a fresh ID.
	s, inBackup, err := k.loader.source.cluster.KeySumWithID(key.GetName(), key.GetPagesId())
	if err != nil || (inBackup && s == sumOf(key.GetSum())) {
		return err
	}
	problem := "differs"
	if !inBackup {
		problem = "is not in this backup at all"
	}
	_, name := keyname.Split(key.GetName())
	return fmt.Errorf("the key %.200q in the cluster is not from this backup (it %s), so the cluster may have its only copy. "+
		"To restore only the missing keys, add --keep-existing. To replace the %s, make a new backup, delete them, "+
		"and select the old backup with --backup or --at", name, problem, &k.Keys)
}
