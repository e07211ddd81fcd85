package views

import (
	"slices"

	"github.com/flotilla-kv/flotilla/raft/statestore"
)

const (
	// stateBytes is about what an unused view of the store takes by itself. Most of it is an iterator of Pebble.
	stateBytes = 8 << 10
	// partBytes is what a part is charged when it is admitted.
	partBytes = 4 * stateBytes
)

// usage adds up the memory of views. Views that were opened at a similar time share most of it.
type usage struct {
	pinned   statestore.PinnedMemory
	ownBytes int
	// holders has those whose states and resolutions are counted.
	holders map[*Holder]bool
}

func (u *usage) bytes() int { return u.pinned.Bytes + u.ownBytes }

// add counts a view, and reports whether it takes more than its parts were charged.
func (u *usage) add(v *view) (isCostly bool) {
	for _, p := range v.parts {
		isCostly = u.addPart(p.Part) || isCostly
	}
	return isCostly
}

func (u *usage) addPart(p *Part) (isCostly bool) {
	h := p.holder
	h.mu.Lock()
	defer h.mu.Unlock()
	u.ownBytes += partBytes + p.changeBytes
	if p.base.view != nil {
		return u.pinned.Add(p.base.view) || p.changeBytes > partBytes
	}
	if p.phase == lost || u.holders[h] {
		return p.phase != lost
	}
	if u.holders == nil {
		u.holders = make(map[*Holder]bool)
	}
	u.holders[h] = true
	for _, s := range h.states {
		u.ownBytes += stateBytes
		u.pinned.Add(s.view)
	}
	for _, r := range h.resolutions {
		u.ownBytes += r.Bytes
	}
	return true
}

// keepWithinMemory drops views until the others fit the budget. Views that share their memory free little each, and each
// round counts all of them. So later rounds drop more.
func (t *Table) keepWithinMemory(d *drops) {
	for dropped := 0; ; {
		views := t.byAge()
		var all usage
		for _, v := range views {
			all.add(v)
		}
		if t.stats.Bytes = all.bytes(); t.stats.Bytes <= t.budgetBytes {
			return
		}
		victims := victims(views)
		for _, v := range victims[:min(len(victims), 1+dropped/4)] {
			t.drop(d, v, errMemory)
			t.stats.Dropped++
			dropped++
		}
	}
}

// victims chooses among views that are sorted by age. It takes the user whose views need the most memory, so that nobody
// can make the views of another fail by opening more. It returns its costly views if it has any, the youngest first, so that
// long reports end.
func victims(views []*view) []*view {
	type account struct {
		usage
		all, costly []*view
	}
	accounts := make(map[string]*account)
	var inOrder []*account
	for _, v := range slices.Backward(views) {
		a := accounts[v.user]
		if a == nil {
			a = new(account)
			accounts[v.user] = a
			inOrder = append(inOrder, a)
		}
		if a.all = append(a.all, v); a.add(v) {
			a.costly = append(a.costly, v)
		}
	}
	largest := slices.MaxFunc(inOrder, func(a, b *account) int { return a.bytes() - b.bytes() })
	if len(largest.costly) > 0 {
		return largest.costly
	}
	return largest.all
}
