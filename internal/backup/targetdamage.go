package backup

import (
	"fmt"
	"maps"
	"slices"
	"sync"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/raft"
)

// A standby can lose keys that its follower (flotilla follow) has written: a record becomes unreadable, or a group's
// recovery deletes it. The follower's background comparison is slow, and may not find that before a take-over. So each group
// reports both in its response to HOLD, the periodic request that lets its clock advance.

// targetDamage collects these reports. It is safe for concurrent use.
type targetDamage struct {
	mu     sync.Mutex // mu guards groups.
	groups map[raft.GroupID]groupDamage
}

// groupDamage is what a group has reported.
type groupDamage struct {
	// floor serves only to detect recoveries: it rises with each.
	floor uint64
	// isRecovered is true if floor has risen since the last call of takeNews.
	isRecovered bool
	isDamaged   bool
	// wasDamaged is the value of isDamaged at the last call of takeNews.
	wasDamaged bool
}

// note records a group's response to HOLD.
func (d *targetDamage) note(id raft.GroupID, response *flotillav1.LoadResponse) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.groups == nil {
		d.groups = make(map[raft.GroupID]groupDamage)
	}
	g, isKnown := d.groups[id]
	g.isRecovered = g.isRecovered || (isKnown && response.GetFloor() > g.floor)
	g.floor = max(g.floor, response.GetFloor())
	g.isDamaged = response.GetDamaged()
	d.groups[id] = g
}

// takeNews returns the groups that were recovered, and those that have become damaged, since its last call.
func (d *targetDamage) takeNews() (recovered, damaged []raft.GroupID) {
	d.mu.Lock()
	defer d.mu.Unlock()
	for _, id := range slices.Sorted(maps.Keys(d.groups)) {
		g := d.groups[id]
		if g.isRecovered {
			recovered = append(recovered, id)
		}
		if g.isDamaged && !g.wasDamaged {
			damaged = append(damaged, id)
		}
		g.isRecovered = false
		g.wasDamaged = g.isDamaged
		d.groups[id] = g
	}
	return recovered, damaged
}

// err describes the first damaged group, or is nil if there is none.
func (d *targetDamage) err() error {
	d.mu.Lock()
	defer d.mu.Unlock()
	for _, id := range slices.Sorted(maps.Keys(d.groups)) {
		if d.groups[id].isDamaged {
			return StandbyDamageError(id)
		}
	}
	return nil
}

// StandbyDamageError tells the operator what to do about a damaged group of a standby.
func StandbyDamageError(id raft.GroupID) error {
	return fmt.Errorf("group %d of the standby has unreadable records. If flotilla status says there that it cannot be repaired, "+
		"recover that group: the follower then writes the deleted keys again", id)
}

// TakeDamageNews returns the groups that were recovered, and those that have become damaged, since its last call.
func (t *Target) TakeDamageNews() (recovered, damaged []raft.GroupID) { return t.damage.takeNews() }

// CheckUndamaged returns an error if a group has reported damage when its clock was last held.
func (t *Target) CheckUndamaged() error { return t.damage.err() }
