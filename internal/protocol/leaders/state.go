package leaders

import (
	"cmp"
	"slices"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// Leader says that a node leads a group in a term. With the node 0 and a term, it is a denial: the leader of that term
// has lost its majority. With neither, it withdraws an announcement.
type Leader struct {
	Group raft.GroupID
	Node  raft.NodeID
	Term  raft.Term
}

func (l Leader) isDenial() bool { return l.Node == 0 && l.Term != 0 }

// ShardOwner says that a group serves a shard.
type ShardOwner struct {
	Shard shardmap.ShardID
	shardmap.Assignment
}

// State is what a node announces about the leaders of groups and the owners of moved shards. Clients use it as a hint to
// route requests. Its slices are never modified. The zero value announces nothing.
type State struct {
	// Leaders is sorted by group. It leaves out the groups that have neither a known leader nor a denial.
	Leaders []Leader
	// Owners is sorted by shard.
	Owners []ShardOwner
}

// Leader returns the leader of a group. Its Node is 0 if none is announced.
func (s State) Leader(group raft.GroupID) Leader {
	i, found := slices.BinarySearchFunc(s.Leaders, group, func(l Leader, g raft.GroupID) int { return cmp.Compare(l.Group, g) })
	if !found {
		return Leader{Group: group}
	}
	return s.Leaders[i]
}

// Since returns the message for a receiver that knows the state old. It returns nil if there is nothing to say. Each
// stream calls it for each change, so it takes only one pass over both states.
func (s State) Since(old State) *flotillav1.LeadersUpdate {
	update := &flotillav1.LeadersUpdate{Leaders: changedLeaders(old.Leaders, s.Leaders), Owners: newOwners(old.Owners, s.Owners)}
	if len(update.Leaders)+len(update.Owners) == 0 {
		return nil
	}
	return update
}

func changedLeaders(old, current []Leader) (changes []*flotillav1.GroupLeader) {
	add := func(l Leader) {
		changes = append(changes, &flotillav1.GroupLeader{Group: uint64(l.Group), Node: uint64(l.Node), Term: uint64(l.Term)})
	}
	for _, l := range current {
		for len(old) > 0 && old[0].Group < l.Group {
			add(Leader{Group: old[0].Group})
			old = old[1:]
		}
		if len(old) == 0 || old[0] != l {
			add(l)
		}
		if len(old) > 0 && old[0].Group == l.Group {
			old = old[1:]
		}
	}
	for _, l := range old {
		add(Leader{Group: l.Group})
	}
	return changes
}

// newOwners leaves out the owners that have vanished, because the receiver's shard map will replace them.
func newOwners(old, current []ShardOwner) (changes []*flotillav1.ShardOwner) {
	for _, o := range current {
		for len(old) > 0 && old[0].Shard < o.Shard {
			old = old[1:]
		}
		if len(old) == 0 || old[0] != o {
			changes = append(changes, &flotillav1.ShardOwner{Shard: uint64(o.Shard), Group: uint64(o.Group), Generation: uint64(o.Generation)})
		}
	}
	return changes
}
