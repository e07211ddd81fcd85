package node

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/flotilla-kv/flotilla/shardctrler"
)

// keyCountLife is how long the number of keys in the cluster counts as known.
const keyCountLife = 10 * time.Second

// keyCount is about how many keys the cluster has.
type keyCount struct {
	mu       sync.Mutex
	at       time.Time
	keys     int64
	others   map[int]int64
	expiring map[int]int64
}

// about returns the number of keys, -1 if it is not known, how many of them other databases than 0 have, and how many
// of each database expire. It asks the other nodes every ten seconds at most.
func (k *keyCount) about(ctrl *shardctrler.Controller) (keys int64, others, expiring map[int]int64) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if !k.at.IsZero() && time.Since(k.at) < keyCountLife {
		return k.keys, k.others, k.expiring
	}
	databases, timed := ctrl.CountKeyspace(context.Background())
	k.keys, k.others, k.expiring = -1, nil, maps.Collect(slices.All(timed))
	if databases != nil {
		k.keys, k.others = databases[0], make(map[int]int64)
		for db := 1; db < len(databases); db++ {
			k.keys += databases[db]
			k.others[db] = databases[db]
		}
	}
	k.at = time.Now()
	return k.keys, k.others, k.expiring
}
