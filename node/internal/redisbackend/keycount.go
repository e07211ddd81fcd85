package redisbackend

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"
)

// KeyCountTTL is how long the number of keys in the cluster is cached.
const KeyCountTTL = 10 * time.Second

// keyCount caches the approximate number of keys in the cluster.
type keyCount struct {
	mu             sync.Mutex
	countedAt      time.Time
	keys           int64
	otherDatabases map[int]int64
	expiring       map[int]int64
}

// estimate returns the total number of keys, or -1 if that is not known. otherDatabases has the
// number of keys in each database except 0, and expiring has the number of expiring keys in
// each database. It asks the other nodes at most every ten seconds.
func (k *keyCount) estimate(count func(context.Context) (keys, expiring []int64)) (keys int64, otherDatabases, expiring map[int]int64) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if !k.countedAt.IsZero() && time.Since(k.countedAt) < KeyCountTTL {
		return k.keys, k.otherDatabases, k.expiring
	}
	databases, expiringCounts := count(context.Background())
	k.keys = -1
	k.otherDatabases = nil
	k.expiring = maps.Collect(slices.All(expiringCounts))
	if databases != nil {
		k.keys = databases[0]
		k.otherDatabases = make(map[int]int64)
		for db := 1; db < len(databases); db++ {
			k.keys += databases[db]
			k.otherDatabases[db] = databases[db]
		}
	}
	k.countedAt = time.Now()
	return k.keys, k.otherDatabases, k.expiring
}
