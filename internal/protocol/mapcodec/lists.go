package mapcodec

import (
	"cmp"
	"slices"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// listDiffer computes and applies differences between the groups, or the nodes, of two maps. Its methods take slices
// that are sorted by ID.
type listDiffer[E any, ID ~uint64] struct {
	id    func(E) ID
	equal func(a, b E) bool
	hash  func(E) uint64
}

var groupDiffer = listDiffer[shardmap.Group, raft.GroupID]{
	id:    func(g shardmap.Group) raft.GroupID { return g.ID },
	equal: sameGroup,
	hash:  func(g shardmap.Group) uint64 { return hashMessage('g', encodeGroup(g)) },
}

var nodeDiffer = listDiffer[shardmap.Node, raft.NodeID]{
	id:    func(n shardmap.Node) raft.NodeID { return n.ID },
	equal: func(a, b shardmap.Node) bool { return a == b },
	hash:  func(n shardmap.Node) uint64 { return hashMessage('n', EncodeNode(n)) },
}

func sameGroup(a, b shardmap.Group) bool {
	// This conversion stops compiling if Group gains a field, which must then be compared below.
	_ = struct {
		ID        raft.GroupID
		Members   []shardmap.Member
		Preferred raft.NodeID
		Epoch     uint64
	}(a)
	return a.ID == b.ID && slices.Equal(a.Members, b.Members) && a.Preferred == b.Preferred && a.Epoch == b.Epoch
}

// compare returns the IDs of the elements that were added, changed or removed. It also updates *sum, the sum of the
// elements' hashes.
func (l listDiffer[E, ID]) compare(old, current []E, sum *uint64) (ids []ID) {
	for len(old) > 0 || len(current) > 0 {
		switch {
		case len(current) == 0, len(old) > 0 && l.id(old[0]) < l.id(current[0]):
			*sum -= l.hash(old[0])
			ids = append(ids, l.id(old[0]))
			old = old[1:]
		case len(old) == 0 || l.id(current[0]) < l.id(old[0]):
			*sum += l.hash(current[0])
			ids = append(ids, l.id(current[0]))
			current = current[1:]
		default:
			if !l.equal(old[0], current[0]) {
				*sum += l.hash(current[0]) - l.hash(old[0])
				ids = append(ids, l.id(current[0]))
			}
			old, current = old[1:], current[1:]
		}
	}
	return ids
}

// pick returns the elements with the given IDs, and the IDs that were not found.
func (l listDiffer[E, ID]) pick(elements []E, ids []ID) (found []E, missing []uint64) {
	for _, id := range ids {
		if i, ok := slices.BinarySearchFunc(elements, id, func(e E, id ID) int { return cmp.Compare(l.id(e), id) }); ok {
			found = append(found, elements[i])
		} else {
			missing = append(missing, uint64(id))
		}
	}
	return found, missing
}

// apply returns the list base, updated with the changed elements and without the removed ones. It does not modify base.
func (l listDiffer[E, ID]) apply(base, changed []E, removed []uint64) []E {
	if len(changed) == 0 && len(removed) == 0 {
		return base
	}
	removed = slices.Sorted(slices.Values(removed))
	result := make([]E, 0, len(base)+len(changed))
	for _, e := range base {
		id := l.id(e)
		replaced := false
		for ; len(changed) > 0 && l.id(changed[0]) <= id; changed = changed[1:] {
			result = append(result, changed[0])
			replaced = l.id(changed[0]) == id
		}
		if _, isRemoved := slices.BinarySearch(removed, uint64(id)); !isRemoved && !replaced {
			result = append(result, e)
		}
	}
	return append(result, changed...)
}
