package shardkv

import (
	"sync"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
)

// One call of CountKeys reads up to keysReadMax keys of all groups together, but may always
// read keysReadPerGroup keys of each.
const (
	keysReadMax      = 128 << 10
	keysReadPerGroup = 1 << 10
)

// keyCountTTL is how long a count that used its whole budget is cached. A cheaper count is
// cached for a shorter time. This bounds the CPU time spent on counts, regardless of how
// many nodes ask for them.
const keyCountTTL = 10 * time.Second

// keyCount is the last count of a group's keys.
type keyCount struct {
	// mu guards the fields below. It is held while keys are counted, which delays only other
	// counts.
	mu           sync.Mutex
	appliedIndex raft.Index
	keys         machine.Census
	// keepUntil is the time until which the count is used even if keys have changed.
	keepUntil time.Time
}

// CountKeys returns the numbers of keys in groups: exact if they are few, otherwise
// estimates. Its running time does not grow with the data. It leaves out groups that cannot
// be read.
func (s *Server) CountKeys(groups []raft.GroupID) (all []*flotillav1.GroupKeys) {
	for _, id := range groups {
		g := s.group(id)
		if g == nil || !g.machine.Born() {
			continue
		}
		keys, err := g.countKeys(max(keysReadMax/len(groups), keysReadPerGroup))
		if err != nil {
			s.logger.Warn("cannot count the keys of a group", "group", id, "error", err)
			continue
		}
		all = append(all, &flotillav1.GroupKeys{Group: uint64(id),
			Databases: usedDatabases(keys.Keys), Expiring: usedDatabases(keys.Expiring)})
	}
	return all
}

// usedDatabases returns the key counts without trailing empty databases.
func usedDatabases(keys machine.KeyCount) []int64 {
	used := len(keys)
	for used > 0 && keys[used-1] == 0 {
		used--
	}
	return keys[:used]
}

// countKeys returns the cached count. If that has expired and entries were applied since, it counts again. A new count
// reads up to about budget keys.
func (g *group) countKeys(budget int) (machine.Census, error) {
	c := &g.keyCount
	c.mu.Lock()
	defer c.mu.Unlock()
	if time.Now().Before(c.keepUntil) {
		return c.keys, nil
	}
	view, err := g.replica.View()
	if err != nil {
		return machine.Census{}, err
	}
	defer view.Close()
	applied, err := view.Index()
	if err != nil || applied == c.appliedIndex {
		return c.keys, err
	}
	keys, err := machine.CountKeys(view, budget)
	if err == nil {
		c.appliedIndex = applied
		c.keys = keys
		c.keepUntil = time.Now().Add(keyCountTTL * time.Duration(min(keys.Cost, budget)) / time.Duration(budget))
	}
	return keys, err
}
