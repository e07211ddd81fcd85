package backup

import (
	"bytes"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/internal/keys/ownership"
	"github.com/flotilla-kv/flotilla/internal/keys/presence"
	"github.com/flotilla-kv/flotilla/shardkv/rebuild"
)

// An owned key is deleted when the lease of its owner, a running client, ends. In place of an expiry it has a mark: a
// special time that names the owner. A whole restore and a standby copy the owners' records too, so such keys also end in
// the new cluster. A restore of selected keys copies no owners, and therefore must skip their keys. It also skips the keys
// of package presence, which stand for clients' locks and partitions, because the cluster may have given those to others.

// ownedKeys finds the keys of a backup that belong to a running client, and their pages (the parts of a large value).
type ownedKeys struct {
	backup *rebuild.Cluster
	// lastKey is the key of the last page, and lastExpiry is its expiry.
	lastKey    []byte
	lastExpiry int64
}

func (o *ownedKeys) contains(r rebuild.Record) (isOwned bool, err error) {
	// Of the records that are named like pages, only receipts expire. They do not end with their key.
	if !keyname.IsPage(r.Name) || r.Expires != 0 {
		return o.isOwned(r.Name, r.Expires)
	}
	if key := keyname.Owner(r.Name); !bytes.Equal(key, o.lastKey) {
		o.lastKey = bytes.Clone(key)
		if o.lastExpiry, _, err = o.backup.Expiry(key); err != nil {
			return false, err
		}
	}
	return o.isOwned(o.lastKey, o.lastExpiry)
}

func (o *ownedKeys) isOwned(name []byte, expiry int64) (bool, error) {
	if presence.Is(name, expiry) {
		return true, nil
	}
	return o.backup.IsOwned(name, expiry)
}

// mayIgnore reports whether a key of the cluster is owned, and a restore of selected keys writes no key of that name.
func (o *ownedKeys) mayIgnore(k *flotillav1.KeyDigest) (bool, error) {
	if presence.Is(k.GetName(), k.GetExpireAt()) {
		return true, nil
	}
	if !ownership.IsMark(k.GetName(), k.GetExpireAt()) {
		return false, nil
	}
	expiry, exists, err := o.backup.Expiry(k.GetName())
	hasExpired := expiry != 0 && expiry <= time.Now().UnixMilli()
	if err != nil || !exists || hasExpired {
		return err == nil, err
	}
	return o.backup.IsOwned(k.GetName(), expiry)
}
