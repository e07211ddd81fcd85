package backup

import (
	"bytes"
	"fmt"
	"slices"

	"github.com/flotilla-kv/flotilla/internal/base/keyname"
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
	s := "keys"
	if !k.AllDatabases {
		s += fmt.Sprintf(" of database %d", k.Database)
	}
	if len(k.Shards) > 0 {
		s += " in the selected shards"
	}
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
	return !keyname.IsOwnership(key) && (k.AllDatabases || database == k.Database) && bytes.HasPrefix(key, []byte(k.Prefix)) &&
		(len(k.Shards) == 0 || k.hasShard(k.Sharding.Shard(name)))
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
