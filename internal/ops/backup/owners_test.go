package backup

import (
	"testing"

	"github.com/flotilla-kv/flotilla/internal/keys/ownership"
	"github.com/flotilla-kv/flotilla/shardkv/rebuild"
)

func TestABackupBelowLevel6HasNoOwnedKeys(t *testing.T) {
	// No group of this backup has level 6.
	owned := ownedKeys{backup: new(rebuild.Cluster)}
	r := rebuild.Record{Name: []byte("k"), Expires: ownership.NewID([ownership.RandomBytes]byte{1}).Mark()}
	if isOwned, err := owned.contains(r); isOwned || err != nil {
		t.Errorf("a key with a distant expiry is owned: %v (%v); want a restore to keep it", isOwned, err)
	}
}
