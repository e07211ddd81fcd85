package backup

import (
	"bytes"
	"fmt"
	"slices"
	"strings"

	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/internal/keys/clears"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// KeySelection selects the keys that a restore writes into a cluster that serves clients. The zero value selects
// database 0.
type KeySelection struct {
	Database int
	Prefix   string
	// AllDatabases selects the keys of every database. Database and Prefix must then be zero.
	AllDatabases bool
	// Shards narrows the selection to some shards, unless it is empty. It is sorted.
	Shards []shardmap.ShardID
	// Sharding gives the numbers in Shards their meaning. It is that of the cluster that gets the keys.
	Sharding shardmap.Sharding
}

func (k *KeySelection) String() string {
	if k.Prefix == "" {
		return k.scope()
	}
	return fmt.Sprintf("%s that begin with %q", k.scope(), k.Prefix)
}

// withoutNames is like String, but for readers who may not see the prefix.
func (k *KeySelection) withoutNames() string {
	if k.Prefix == "" {
		return k.scope()
	}
	return k.scope() + " with a prefix"
}

func (k *KeySelection) scope() string {
	s := fmt.Sprintf("keys of database %d", k.Database)
	if k.AllDatabases {
		s = "keys of all databases"
	}
	if len(k.Shards) > 0 {
		s += fmt.Sprintf(" in %d of %d shards", len(k.Shards), k.Sharding.Shards)
	}
	return s
}

// contains reports whether a stored name is a selected key, or a page of one. A nil *KeySelection contains everything.
func (k *KeySelection) contains(name []byte) bool {
	if k == nil {
		return true
	}
	database, key := keyname.Split(keyname.Owner(name))
	return !keyname.IsOwnership(key) && (k.AllDatabases || database == k.Database) && bytes.HasPrefix(key, []byte(k.Prefix)) &&
		(len(k.Shards) == 0 || k.hasShard(k.Sharding.Shard(name)))
}

// MayOverlap reports whether a clear may have deleted selected keys. It ignores the shards.
func (k *KeySelection) MayOverlap(r clears.Range) bool {
	switch r.Kind {
	case clears.All, clears.Several:
		return true
	case clears.Etcd, clears.EtcdKeys:
		r = clears.Range{Prefix: keyname.EtcdPrefix + r.Etcd}
	}
	if !k.AllDatabases && uint64(k.Database) != r.Database {
		return false
	}
	if !strings.HasPrefix(k.Prefix, r.Prefix) && !strings.HasPrefix(r.Prefix, k.Prefix) {
		return false
	}
	beginsAfter := r.Start > k.Prefix && !strings.HasPrefix(r.Start, k.Prefix)
	endsBefore := r.End != "" && r.End <= k.Prefix && !r.IsTruncated
	return !beginsAfter && !endsBefore
}

// hasShard reports whether a shard may have selected keys.
func (k *KeySelection) hasShard(shard shardmap.ShardID) bool {
	_, isListed := slices.BinarySearch(k.Shards, shard)
	return isListed || len(k.Shards) == 0
}

// storedPrefixes returns the prefixes with which ListKeys finds all selected keys.
func (k *KeySelection) storedPrefixes() [][]byte {
	if k.AllDatabases {
		return [][]byte{nil, keyname.OtherDatabasesPrefix()}
	}
	return [][]byte{keyname.InDatabase(k.Database, []byte(k.Prefix))}
}
