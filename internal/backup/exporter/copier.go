package exporter

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/flotilla-kv/flotilla/internal/backup"
	"github.com/flotilla-kv/flotilla/internal/base/bytesize"
	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/internal/base/phrase"
	"github.com/flotilla-kv/flotilla/internal/keys/keyspace"
	"github.com/flotilla-kv/flotilla/internal/redis/commands"
	"github.com/flotilla-kv/flotilla/internal/redis/rdb"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv/rebuild"
)

// A key of more than largeBytes is sent at most once per largeEvery. The final pass sends it without that delay.
const (
	largeBytes = 1 << 20
	largeEvery = time.Minute
)

// copier sends keys to the Redis server of an export. It reads them from the replayed cluster: a local copy of a cluster's
// data, built from its archive (continuous backup).
type copier struct {
	replayed *backup.ReplayedCluster
	server   *server
	// now is the replayed cluster's time. Keys that expire by then are skipped.
	now int64
	// skipEtcd is called for each virtual etcd. An error refuses the export.
	skipEtcd func(etcd []byte) error

	largeKeys map[string]*largeKey
	// bytes counts the payload bytes sent.
	bytes int64
	// keyCount is the server's key count. It is set by finish.
	keyCount int64

	// backlen is the encoding of lengths in listpacks that the server expects. It is a guess until isBacklenProbed is
	// true.
	backlen         rdb.Backlen
	isBacklenProbed bool
}

// largeKey is a key that was large when it was sent last.
type largeKey struct {
	sentAt time.Time
	// changed is true if the key has changed since it was sent.
	changed bool
}

func newCopier(m *backup.ReplayedCluster, server *server, now int64, skipEtcd func([]byte) error) *copier {
	return &copier{replayed: m, server: server, now: now, skipEtcd: skipEtcd, largeKeys: make(map[string]*largeKey)}
}

// inShard calls the function do with a view of a shard.
func (c *copier) inShard(shard shardmap.ShardID, do func(*rebuild.View) error) error {
	view, err := c.replayed.View(shard)
	if err != nil {
		return err
	}
	defer view.Close()
	return do(view)
}

// eachKey visits all keys that have not expired by expiryCutoff.
func (c *copier) eachKey(ctx context.Context, expiryCutoff int64, visit func(*rebuild.View, rebuild.Record) error) error {
	for shard := range c.replayed.Last.Shards {
		err := c.inShard(shardmap.ShardID(shard), func(view *rebuild.View) error {
			return view.Records(expiryCutoff, false /* visitPages */, func(r rebuild.Record) error {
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

// isOwned reports whether a record is that of an owner, or a key that ends with one. The server would keep it forever.
func (c *copier) isOwned(r rebuild.Record) (bool, error) {
	if keyname.IsOwnership(r.Name) {
		return true, nil
	}
	return c.replayed.IsOwned(r.Name, r.Expires)
}

func hasTimedFields(r rebuild.Record) bool {
	kind := keyspace.Kind(r.Type)
	return kind.Plain() == keyspace.KindHash && kind&keyspace.FlagTimed != 0
}

// encodedKey is a key in the form in which it is sent to the server.
type encodedKey struct {
	// payload is the argument of RESTORE, or nil if the key has expired or is skipped.
	payload []byte
	// fields has a hash's fields and values, alternating.
	fields [][]byte
	// fieldExpiries has each field's expiry time, or 0 for none.
	fieldExpiries []int64

	// needsBacklen is true if the payload is valid only for servers with one form of [rdb.Backlen].
	needsBacklen bool
}

// Reading a key stops at readLimitFactor times the server's payload limit, so that a huge key is reported before it
// exhausts memory.
const readLimitFactor = 4

// encode reads a key. It returns a permanentError if the server cannot store it.
func (c *copier) encode(view *rebuild.View, r rebuild.Record) (e encodedKey, err error) {
	db, key := keyname.Split(r.Name)
	isOwned, err := c.isOwned(r)
	switch {
	case err != nil:
		return e, err
	case r.Expires != 0 && r.Expires <= c.now, isOwned:
		return e, nil
	case isEtcd(r):
		return e, c.skipEtcd(key)
	case db >= c.server.databases:
		return e, permanentErrorf("the key %.200q is in database %d, which %s does not have", key, db, c.server.addr)
	case hasTimedFields(r) && !c.server.hasFieldExpiry:
		return e, permanentErrorf("fields of the hash %.200q expire, which %s cannot do: want Redis 7.4 or Valkey 9",
			key, c.server.addr)
	}
	keySource := &source{view: view, key: r, bytesLeft: readLimitFactor * c.server.payloadBytesMax}
	v, exists, err := commands.ReadValue(keySource, r.Name, c.now)
	if err == nil && exists {
		// Field expiries are sent separately, because Valkey refuses Redis's encoding of them.
		e.fields = v.Items
		e.fieldExpiries = v.Expiries
		v.Expiries = nil
		e.payload = rdb.EncodeWith(v, c.backlen)
		e.needsBacklen = v.DependsOnBacklen()
	}
	if keySource.bytesLeft < 0 || int64(len(e.payload)) > c.server.payloadBytesMax {
		return e, permanentErrorf("the key %.200q has more than the %s that %s takes: "+
			"raise proto-max-bulk-len and client-query-buffer-limit there",
			key, bytesize.Text(c.server.payloadBytesMax), c.server.addr)
	}
	if err != nil {
		return e, permanentErrorf("cannot read the key %.200q: %w", key, err)
	}
	return e, nil
}

// listedKeysMax limits the keys that checkAllKeys lists in its error.
const listedKeysMax = 100

// checkAllKeys checks all keys, and reports the virtual etcds that will be skipped. It returns an error that lists the
// keys which the server cannot store.
func (c *copier) checkAllKeys(ctx context.Context) error {
	var reasons []string
	refusedCount := 0
	err := c.eachKey(ctx, c.now, func(view *rebuild.View, r rebuild.Record) error {
		if _, err := c.encode(view, r); err != nil {
			refusedCount++
			if refusedCount <= listedKeysMax {
				reasons = append(reasons, err.Error())
			}
		}
		return nil
	})
	if refusedCount > listedKeysMax {
		reasons = append(reasons, fmt.Sprintf("and %d more", refusedCount-listedKeysMax))
	}
	if err == nil && refusedCount > 0 {
		return permanentErrorf("some keys cannot be exported:\n  %s", strings.Join(reasons, "\n  "))
	}
	return err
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
	return c.server.flush(ctx)
}

// sendChanges sends the changed keys. Unless includeDeferred is true, it defers large keys that were sent within
// largeEvery.
func (c *copier) sendChanges(ctx context.Context, changes rebuild.Changes, includeDeferred bool) error {
	c.now = changes.Time
	for shard, names := range changes.Names {
		keys := make(map[string]bool, len(names))
		for name := range names {
			keys[string(keyname.Owner([]byte(name)))] = true
		}
		delete(keys, markKey)
		err := c.inShard(shard, func(view *rebuild.View) error {
			for key := range keys {
				if large := c.largeKeys[key]; large != nil {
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
	for key, large := range c.largeKeys {
		if large.changed && (includeDeferred || time.Since(large.sentAt) >= largeEvery) {
			if err := c.sendOne(ctx, []byte(key)); err != nil {
				return err
			}
		}
	}
	return c.server.flush(ctx)
}

func (c *copier) sendOne(ctx context.Context, name []byte) error {
	shard := c.replayed.Last.Sharding().Shard(name)
	return c.inShard(shard, func(view *rebuild.View) error { return c.send(ctx, view, name) })
}

// send replaces or deletes a key at the server to match the view. It keeps a reference to the argument name, so the
// caller must not reuse those bytes.
func (c *copier) send(ctx context.Context, view *rebuild.View, name []byte) error {
	if keyname.IsOwnership(name) {
		return nil
	}
	db, key := keyname.Split(name)
	r, exists, err := view.Get(name)
	var e encodedKey
	if exists {
		e, err = c.encode(view, r)
	}
	if err == nil && e.needsBacklen && !c.isBacklenProbed {
		if c.backlen, err = c.server.probeBacklen(ctx, db, key); err != nil {
			return err
		}
		c.isBacklenProbed = true
		e, err = c.encode(view, r)
	}
	delete(c.largeKeys, string(name))
	switch {
	case err != nil, db >= c.server.databases:
		return err
	case e.payload == nil:
		return c.server.queue(ctx, db, []byte("UNLINK"), key)
	}
	c.bytes += int64(len(e.payload))
	if len(e.payload) > largeBytes {
		c.largeKeys[string(name)] = &largeKey{sentAt: time.Now()}
	}
	err = c.server.queue(ctx, db, []byte("RESTORE"), key, decimal(r.Expires), e.payload, []byte("REPLACE"), []byte("ABSTTL"))
	for i := 0; i < len(e.fieldExpiries) && err == nil; i++ {
		if expiry := e.fieldExpiries[i]; expiry != 0 {
			err = c.server.queue(ctx, db, []byte("HPEXPIREAT"), key, decimal(expiry), []byte("FIELDS"), decimal(1), e.fields[2*i])
		}
	}
	return err
}

func decimal(n int64) []byte { return strconv.AppendInt(nil, n, 10) }

// source serves one key, whose record has already been read, and that key's pages, which are the parts of a large
// value.
type source struct {
	view *rebuild.View
	key  rebuild.Record
	// bytesLeft is how many more bytes may be read.
	bytesLeft int64
}

// Load implements keyspace.Source.
func (s *source) Load(name []byte) (stored keyspace.Stored, known bool, err error) {
	r, exists := s.key, true
	if !bytes.Equal(name, r.Name) {
		r, exists, err = s.view.Get(name)
	}
	s.bytesLeft -= int64(len(r.Value))
	if s.bytesLeft < 0 {
		return stored, true, errors.New("it is too large")
	}
	if exists {
		stored = keyspace.Stored{Version: max(1, r.Version), Expires: r.Expires, Kind: keyspace.Kind(r.Type),
			Body: r.Value}
	}
	return stored, true, err
}

// compare checks the server's key count in each database against the replayed cluster.
func (c *copier) compare(ctx context.Context) error {
	info, err := c.server.Info(ctx, "keyspace")
	if err != nil {
		return err
	}
	countedAt, err := c.server.Time(ctx)
	if err != nil {
		return err
	}
	// Either side may or may not count expired keys, so the expected count is a range. Database 0 also holds the mark.
	actual := keyCounts(info)
	expectedMin := map[int]int64{0: 1}
	expectedMax := map[int]int64{0: 1}
	err = c.eachKey(ctx, 0 /* expiryCutoff */, func(_ *rebuild.View, r rebuild.Record) error {
		isOwned, err := c.isOwned(r)
		if err != nil {
			return err
		}
		if db, _ := keyname.Split(r.Name); !isEtcd(r) && !isOwned && string(r.Name) != markKey {
			expectedMax[db]++
			if !hasTimedFields(r) && (r.Expires == 0 || r.Expires > max(c.now, countedAt.UnixMilli()+1)) {
				expectedMin[db]++
			}
		}
		return nil
	})
	for db := range keyname.DatabaseCount {
		if err == nil && (actual[db] < expectedMin[db] || actual[db] > expectedMax[db]) {
			want := strconv.FormatInt(expectedMin[db], 10)
			if expectedMax[db] > expectedMin[db] {
				want += fmt.Sprint(" to ", expectedMax[db])
			}
			return permanentErrorf("database %d of %s has %s, want %s: it may evict keys. Turn that off, and export again",
				db, c.server.addr, phrase.Count(actual[db], "key"), want)
		}
	}
	return err
}

// finish removes the mark. If the cluster has a key with the same name, that key replaces it.
func (c *copier) finish(ctx context.Context) error {
	c.server.isFinishing = true
	if err := c.sendOne(ctx, []byte(markKey)); err != nil {
		return err
	}
	if err := c.server.flush(ctx); err != nil {
		return err
	}
	info, err := c.server.Info(ctx, "keyspace", "stats")
	if err != nil {
		return err
	}
	for _, keys := range keyCounts(info) {
		c.keyCount += keys
	}
	return c.server.checkEvicted(info)
}
