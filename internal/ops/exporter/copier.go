package exporter

import (
	"bytes"
	"context"
	"fmt"
	"strconv"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/internal/keys/keyspace"
	"github.com/flotilla-kv/flotilla/internal/ops/backup"
	"github.com/flotilla-kv/flotilla/internal/redis/commands"
	"github.com/flotilla-kv/flotilla/internal/redis/rdb"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv/rebuild"
)

// A key of more than largeBytes is sent at most once in largeEvery, and at the end.
const (
	largeBytes = 1 << 20
	largeEvery = time.Minute
)

// copier sends the keys of a mirror to a server.
type copier struct {
	mirror   *backup.Mirror
	to       *server
	now      int64 // what expires until then is left out
	leaveOut func(etcd []byte)

	large map[string]*largeKey
	bytes int64 // sent
	keys  int64 // that the server has, after finish
}

// largeKey is a key that was large when it was sent last.
type largeKey struct {
	sent    time.Time
	changed bool // since then
}

func newCopier(m *backup.Mirror, to *server, now int64, leaveOut func([]byte)) *copier {
	return &copier{mirror: m, to: to, now: now, leaveOut: leaveOut, large: make(map[string]*largeKey)}
}

// inShard calls do with a view of a shard.
func (c *copier) inShard(shard shardmap.ShardID, do func(*rebuild.View) error) error {
	view, err := c.mirror.View(shard)
	if err != nil {
		return err
	}
	defer view.Close()
	return do(view)
}

// eachKey visits all keys that have not expired by a time.
func (c *copier) eachKey(ctx context.Context, time int64, visit func(*rebuild.View, rebuild.Record) error) error {
	for shard := range c.mirror.Last.Shards {
		err := c.inShard(shardmap.ShardID(shard), func(view *rebuild.View) error {
			return view.Records(time, false, func(r rebuild.Record) error {
				if err := ctx.Err(); err != nil {
					return err
				}
				return visit(view, r)
			})
		})
		if err != nil {
			return err
		}
	}
	return nil
}

func isEtcd(r rebuild.Record) bool { return keyspace.Kind(r.Type).Plain() == keyspace.KindEtcd }

func hasTimedFields(r rebuild.Record) bool {
	kind := keyspace.Kind(r.Type)
	return kind.Plain() == keyspace.KindHash && kind&keyspace.Timed != 0
}

// admit reports whether a key is to be sent. It returns an error if the server cannot store it.
func (c *copier) admit(r rebuild.Record) (bool, error) {
	switch db, key := keyname.Split(r.Name); {
	case isEtcd(r):
		c.leaveOut(key)
		return false, nil
	case db >= c.to.databases:
		return false, lasting("the key %.200q is in database %d, which %s does not have", key, db, c.to.addr)
	case hasTimedFields(r) && !c.to.timedFields:
		return false, lasting("fields of the hash %.200q expire, which %s cannot do: want Redis 7.4 or Valkey 9",
			key, c.to.addr)
	}
	return true, nil
}

// survey names what is left out, and returns an error if the server cannot store a key.
func (c *copier) survey(ctx context.Context) error {
	return c.eachKey(ctx, c.now, func(_ *rebuild.View, r rebuild.Record) error {
		_, err := c.admit(r)
		return err
	})
}

// sendAll sends all keys to a server that has only the mark.
func (c *copier) sendAll(ctx context.Context, progress backup.Progress) error {
	err := c.eachKey(ctx, c.now, func(view *rebuild.View, r rebuild.Record) error {
		if progress != nil {
			progress(c.bytes, 0)
		}
		if string(r.Name) == markKey {
			return nil
		}
		return c.send(ctx, view, bytes.Clone(r.Name))
	})
	if err != nil {
		return err
	}
	return c.to.flush(ctx)
}

// sendChanges sends the keys that have changed. Unless all is set, large ones wait for their turn.
func (c *copier) sendChanges(ctx context.Context, changes rebuild.Changes, all bool) error {
	c.now = changes.Time
	for shard, names := range changes.Names {
		keys := make(map[string]bool, len(names))
		for name := range names {
			keys[string(keyname.Owner([]byte(name)))] = true
		}
		delete(keys, markKey)
		err := c.inShard(shard, func(view *rebuild.View) error {
			for key := range keys {
				if large := c.large[key]; large != nil {
					large.changed = true
				} else if err := c.send(ctx, view, []byte(key)); err != nil {
					return err
				}
			}
			return nil
		})
		if err != nil {
			return err
		}
	}
	for key, large := range c.large {
		if large.changed && (all || time.Since(large.sent) >= largeEvery) {
			if err := c.sendOne(ctx, []byte(key)); err != nil {
				return err
			}
		}
	}
	return c.to.flush(ctx)
}

func (c *copier) sendOne(ctx context.Context, name []byte) error {
	shard := shardmap.Shard(name, c.mirror.Last.Shards)
	return c.inShard(shard, func(view *rebuild.View) error { return c.send(ctx, view, name) })
}

// payloadBytesMax is the largest argument that Redis takes by default.
const payloadBytesMax = 512 << 20

// send replaces a key of the server by what the view has. It keeps name.
func (c *copier) send(ctx context.Context, view *rebuild.View, name []byte) error {
	db, key := keyname.Split(name)
	r, exists, err := view.Get(name)
	if exists = exists && (r.Expires == 0 || r.Expires > c.now); exists {
		exists, err = c.admit(r)
	}
	var v rdb.Value
	if exists {
		if v, exists, err = commands.Value(source{view, r}, name, c.now); err != nil {
			return lasting("cannot read the key %.200q: %w", key, err)
		}
	}
	delete(c.large, string(name))
	switch {
	case err != nil, !exists && db >= c.to.databases:
		return err
	case !exists:
		return c.to.queue(ctx, db, [][]byte{[]byte("UNLINK"), key})
	}
	expiries := v.Expiries
	v.Expiries = nil // Valkey refuses the format that Redis has for them
	payload := rdb.Encode(v)
	if c.bytes += int64(len(payload)); len(payload) > payloadBytesMax {
		return lasting("the key %.200q has more than %d MiB, which RESTORE does not take", key, payloadBytesMax>>20)
	}
	if len(payload) > largeBytes {
		c.large[string(name)] = &largeKey{sent: time.Now()}
	}
	err = c.to.queue(ctx, db, [][]byte{[]byte("RESTORE"), key, number(r.Expires), payload, []byte("REPLACE"),
		[]byte("ABSTTL")})
	for i := 0; i < len(expiries) && err == nil; i++ {
		if at := expiries[i]; at != 0 {
			err = c.to.queue(ctx, db, [][]byte{[]byte("HPEXPIREAT"), key, number(at), []byte("FIELDS"), number(1),
				v.Items[2*i]})
		}
	}
	return err
}

func number(n int64) []byte { return strconv.AppendInt(nil, n, 10) }

// source reads a key, which is known already, and its pages.
type source struct {
	view *rebuild.View
	key  rebuild.Record
}

// Load implements keyspace.Source.
func (s source) Load(name []byte) (stored keyspace.Stored, known bool, err error) {
	r, exists := s.key, true
	if !bytes.Equal(name, r.Name) {
		r, exists, err = s.view.Get(name)
	}
	if exists {
		stored = keyspace.Stored{Version: max(1, r.Version), Expires: r.Expires, Kind: keyspace.Kind(r.Type),
			Body: r.Value}
	}
	return stored, true, err
}

// compare compares the numbers of keys. If they differ, it changes the mark.
func (c *copier) compare(ctx context.Context) error {
	info, err := c.to.Info(ctx, "keyspace")
	if err != nil {
		return err
	}
	counted, err := c.to.Time(ctx)
	if err != nil {
		return err
	}
	// Keys that have expired may be counted or not, at either side.
	has, least, most := keysOf(info), map[int]int64{0: 1}, map[int]int64{0: 1}
	err = c.eachKey(ctx, 0, func(_ *rebuild.View, r rebuild.Record) error {
		if db, _ := keyname.Split(r.Name); !isEtcd(r) && string(r.Name) != markKey {
			most[db]++
			if !hasTimedFields(r) && (r.Expires == 0 || r.Expires > max(c.now, counted.UnixMilli()+1)) {
				least[db]++
			}
		}
		return nil
	})
	for db := range keyname.Databases {
		if err == nil && (has[db] < least[db] || has[db] > most[db]) {
			want := strconv.FormatInt(least[db], 10)
			if most[db] > least[db] {
				want += fmt.Sprint(" to ", most[db])
			}
			then := "Empty it, and export again"
			if err := c.to.mark(ctx, failedMark); err != nil {
				then = fmt.Sprintf("Another export would delete all its keys, as it still has the mark: %v", err)
			}
			return lasting("database %d of %s has %d keys, want %s: others have written to it, or it evicts keys. %s",
				db, c.to.addr, has[db], want, then)
		}
	}
	return err
}

// finish replaces the mark by what the cluster has under its name.
func (c *copier) finish(ctx context.Context) error {
	if err := c.sendOne(ctx, []byte(markKey)); err != nil {
		return err
	}
	if err := c.to.flush(ctx); err != nil {
		return err
	}
	info, err := c.to.Info(ctx, "keyspace")
	for _, keys := range keysOf(info) {
		c.keys += keys
	}
	return err
}
