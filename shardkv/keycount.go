package shardkv

import (
	"slices"
	"sync"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
)

// How many keys one call of CountKeys reads: of all groups together, but at least some of each.
const (
	keysReadMax     = 128 << 10
	keysReadOfGroup = 1 << 10
)

// keyCount is the last count of a group's keys.
type keyCount struct {
	mu      sync.Mutex // guards what follows; held while keys are counted, which delays only other counts
	applied raft.Index
	keys    machine.KeyCount
}

// CountKeys returns the numbers of keys in groups: exact if they are few, otherwise estimates. Its time does not
// grow with the data. It leaves out groups that cannot be read.
func (s *Server) CountKeys(groups []raft.GroupID) (all []*flotillav1.GroupKeys) {
	for _, id := range groups {
		g := s.group(id)
		if g == nil || !g.machine.Born() {
			continue
		}
		keys, err := g.countKeys(max(keysReadMax/len(groups), keysReadOfGroup))
		if err != nil {
			s.logger.Warn("cannot count the keys of a group", "group", id, "error", err)
			continue
		}
		used := len(keys)
		for used > 0 && keys[used-1] == 0 {
			used--
		}
		all = append(all, &flotillav1.GroupKeys{Group: uint64(id), Databases: slices.Clone(keys[:used])})
	}
	return all
}

// countKeys counts only if something was applied since the last time.
func (g *group) countKeys(budget int) (machine.KeyCount, error) {
	c := &g.keyCount
	c.mu.Lock()
	defer c.mu.Unlock()
	view, err := g.replica.View()
	if err != nil {
		return machine.KeyCount{}, err
	}
	defer view.Close()
	applied, err := view.Index()
	if err != nil || applied == c.applied {
		return c.keys, err
	}
	keys, err := machine.CountKeys(g.replica, view, budget)
	if err == nil {
		c.applied, c.keys = applied, keys
	}
	return keys, err
}
