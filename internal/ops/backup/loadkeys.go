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

// Keys are those of a database that begin with a prefix.
type Keys struct {
	Database int
	Prefix   string
}

func (k *Keys) String() string {
	s := fmt.Sprintf("keys of database %d", k.Database)
	if k.Prefix != "" {
		s += fmt.Sprintf(" that begin with %q", k.Prefix)
	}
	return s
}

// have reports whether a stored record is one of the keys, or a page of one. nil has all.
func (k *Keys) have(name []byte) bool {
	if k == nil {
		return true
	}
	database, key := keyname.Split(keyname.Owner(name))
	return database == k.Database && bytes.HasPrefix(key, []byte(k.Prefix))
}

// LoadKeys writes some keys of a backup into a cluster that serves clients. It writes nothing if the cluster has such keys that are not
// as in the backup. So if it breaks off, it can be repeated, and continues.
func (b *Rebuilt) LoadKeys(ctx context.Context, keys Keys, to Cluster, progress Progress) (Contents, error) {
	if err := b.fits(ctx, to, &keys); err != nil {
		return Contents{}, err
	}
	l, err := b.loader(ctx, to, progress)
	if err != nil {
		return Contents{}, err
	}
	l.only = &keys
	until := time.Now().Add(uncompared).UnixMilli()
	there := make([]int64, l.written.parts) // keys that the cluster has, by slice
	err = l.each(ctx, func(ctx context.Context, i int) (err error) {
		there[i], err = l.restored(ctx, i, until)
		return err
	})
	if err == nil {
		err = l.each(ctx, func(ctx context.Context, i int) error { return l.fill(ctx, i, there[i], until) })
	}
	return l.has, err
}

// fill writes the keys of a slice, unless all are there.
func (l *loader) fill(ctx context.Context, i int, there, until int64) error {
	has, err := l.records(ctx, i, until, func(shardmap.ShardID, rebuild.Record) error { return nil })
	if err != nil {
		return err
	}
	if there == has.Keys {
		if soon, err := l.expireSoon(ctx, i, has); err != nil {
			return err
		} else if !soon {
			l.written.leaveOut()
			l.isThere(has)
			return nil
		}
	}
	// The first check may be minutes old, and the write would replace what clients have written since.
	if _, err := l.restored(ctx, i, until); err != nil {
		return fmt.Errorf("the restore has stopped, and may have written some keys: %w", err)
	}
	l.written.measure(has.Bytes)
	has, err = l.write(ctx, i)
	if err == nil {
		l.isThere(has)
	}
	return err
}

// restored counts the keys of a slice that the cluster has and that do not expire until a time. All must be as in the backup.
func (l *loader) restored(ctx context.Context, i int, until int64) (n int64, err error) {
	for _, shard := range l.toShards(i) {
		for after, more := []byte(nil), true; more; {
			page, err := l.list(ctx, shard, after)
			if err != nil {
				return 0, err
			}
			for _, k := range page.GetKeys() {
				after = k.GetName()
				if !l.only.have(after) {
					continue
				}
				if err := l.isRestored(k); err != nil {
					return 0, err
				}
				if k.GetExpireAt() == 0 || k.GetExpireAt() > until {
					n++
				}
			}
			more = page.GetMore() && len(page.GetKeys()) > 0
		}
	}
	return n, nil
}

// isRestored returns an error if a key of the cluster is not as in the backup.
func (l *loader) isRestored(k *flotillav1.KeyDigest) error {
	s, there, err := l.from.cluster.KeySum(k.GetName())
	if err != nil || there && s == sumOf(k.GetSum()) {
		return err
	}
	why := "differs"
	if !there {
		why = "is not in this backup at all"
	}
	_, name := keyname.Split(k.GetName())
	return fmt.Errorf("the key %.200q in the cluster is not from this backup (it %s), so the cluster may have its only copy. "+
		"Choose a longer prefix or another cluster. To replace the %s, make a new backup, delete them, "+
		"and select the old backup with --backup or --at", name, why, l.only)
}

// list asks for keys of a shard after one of them.
func (l *loader) list(ctx context.Context, shard shardmap.ShardID, after []byte) (page *flotillav1.ListKeysResponse, err error) {
	prefix := keyname.In(l.only.Database, []byte(l.only.Prefix))
	err = l.askOwner(ctx, shard, func(ctx context.Context, group uint64, leader flotillav1.BackupClient) (flotillav1.Code, error) {
		page, err = leader.ListKeys(ctx, &flotillav1.ListKeysRequest{ClusterId: l.clusterID, Group: group, Shard: uint32(shard), Prefix: prefix, After: after})
		return page.GetCode(), answered(page, err)
	})
	return page, err
}
