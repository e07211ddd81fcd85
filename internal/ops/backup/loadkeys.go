package backup

import (
	"bytes"
	"context"
	"fmt"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv/rebuild"
)

// KeySelection selects the keys of a database that start with a prefix.
type KeySelection struct {
	Database int
	Prefix   string
}

func (k *KeySelection) String() string {
	s := fmt.Sprintf("keys of database %d", k.Database)
	if k.Prefix != "" {
		s += fmt.Sprintf(" that begin with %q", k.Prefix)
	}
	return s
}

// contains reports whether a stored name is a selected key, or a page of one. A nil *KeySelection contains everything.
func (k *KeySelection) contains(name []byte) bool {
	if k == nil {
		return true
	}
	database, key := keyname.Split(keyname.Owner(name))
	return !keyname.IsOwnership(key) && database == k.Database && bytes.HasPrefix(key, []byte(k.Prefix))
}

// LoadKeys writes the selected keys of a backup into a cluster that is serving clients. It writes nothing if a selected
// key in the cluster differs from the backup. Identical keys are allowed, so an interrupted call can be repeated, and
// resumes. It omits the keys that end with their owner. Such a key in the cluster matters only if it would be replaced.
func (b *RebuiltCluster) LoadKeys(ctx context.Context, keys KeySelection, cluster Cluster, progress Progress) (Contents, error) {
	if err := b.checkLevel(ctx, cluster, &keys); err != nil {
		return Contents{}, err
	}
	l, err := b.loader(ctx, cluster, progress)
	if err != nil {
		return Contents{}, err
	}
	l.selection = &keys
	expiryCutoff := time.Now().Add(compareTimeout).UnixMilli()
	// Count the selected keys that the cluster already has in each slice.
	presentKeys := make([]int64, l.writeMeter.parts)
	err = l.eachSlice(ctx, func(ctx context.Context, i int) (err error) {
		presentKeys[i], err = l.countPresentKeys(ctx, i, expiryCutoff)
		return err
	})
	if err == nil {
		err = l.eachSlice(ctx, func(ctx context.Context, i int) error { return l.fill(ctx, i, presentKeys[i], expiryCutoff) })
	}
	return l.restored, err
}

// fill writes the keys of a slice, unless the cluster already has all of them. presentKeys is how many of them it had
// at the first check.
func (l *Loader) fill(ctx context.Context, i int, presentKeys, expiryCutoff int64) error {
	contents, err := l.visitRecords(ctx, i, expiryCutoff, func(shardmap.ShardID, rebuild.Record) error { return nil })
	if err != nil {
		return err
	}
	if presentKeys == contents.Keys {
		if hasExpiringKeys, err := l.hasKeysExpiringSoon(ctx, i, contents); err != nil {
			return err
		} else if !hasExpiringKeys {
			l.writeMeter.skipPart()
			l.addRestored(contents)
			return nil
		}
	}
	// The first check may be minutes old, and the write would replace what clients have written since.
	if _, err := l.countPresentKeys(ctx, i, expiryCutoff); err != nil {
		return fmt.Errorf("the restore has stopped, and may have written some keys: %w", err)
	}
	l.writeMeter.AddPartSize(contents.Bytes)
	contents, err = l.write(ctx, i)
	if err == nil {
		l.addRestored(contents)
	}
	return err
}

// countPresentKeys counts the cluster's selected keys in a slice, except those that expire by the given time. It
// returns an error if any key differs from the backup.
func (l *Loader) countPresentKeys(ctx context.Context, i int, expiryCutoff int64) (n int64, err error) {
	owned := ownedKeys{backup: l.source.cluster}
	for _, shard := range l.targetShards(i) {
		for lastName, hasMore := []byte(nil), true; hasMore; {
			page, err := l.list(ctx, shard, lastName)
			if err != nil {
				return 0, err
			}
			for _, k := range page.GetKeys() {
				lastName = k.GetName()
				if !l.selection.contains(lastName) {
					continue
				}
				mayIgnore, err := owned.mayIgnore(k)
				if err != nil {
					return 0, err
				}
				if mayIgnore {
					continue
				}
				if err := l.checkEqualsBackup(k); err != nil {
					return 0, err
				}
				if k.GetExpireAt() == 0 || k.GetExpireAt() > expiryCutoff {
					n++
				}
			}
			hasMore = page.GetMore() && len(page.GetKeys()) > 0
		}
	}
	return n, nil
}

// checkEqualsBackup returns an error if a key in the cluster differs from the backup.
func (l *Loader) checkEqualsBackup(k *flotillav1.KeyDigest) error {
	s, inBackup, err := l.source.cluster.KeySum(k.GetName())
	if err != nil {
		return err
	}
	if inBackup && s == sumOf(k.GetSum()) {
		return nil
	}
	problem := "differs"
	if !inBackup {
		problem = "is not in this backup at all"
	}
	_, name := keyname.Split(k.GetName())
	return fmt.Errorf("the key %.200q in the cluster is not from this backup (it %s), so the cluster may have its only copy. "+
		"Choose a longer prefix or another cluster. To replace the %s, make a new backup, delete them, "+
		"and select the old backup with --backup or --at", name, problem, l.selection)
}

// list returns the batch of a shard's keys that follows the given key.
func (l *Loader) list(ctx context.Context, shard shardmap.ShardID, after []byte) (page *flotillav1.ListKeysResponse, err error) {
	prefix := keyname.InDatabase(l.selection.Database, []byte(l.selection.Prefix))
	err = l.AskOwner(ctx, shard, func(ctx context.Context, group uint64, leader flotillav1.BackupClient) (flotillav1.Code, error) {
		page, err = leader.ListKeys(ctx, &flotillav1.ListKeysRequest{ClusterId: l.clusterID, Group: group, Shard: uint32(shard), Prefix: prefix, After: after})
		return page.GetCode(), ResponseError(page, err)
	})
	return page, err
}
