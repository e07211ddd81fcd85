package leaders

import (
	"math/rand/v2"
	"slices"
	"testing"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

func says(group, node, term uint64) *flotillav1.LeadersUpdate {
	return &flotillav1.LeadersUpdate{Leaders: []*flotillav1.GroupLeader{{Group: group, Node: node, Term: term}}}
}

func serves(shard, group, generation uint64) *flotillav1.LeadersUpdate {
	return &flotillav1.LeadersUpdate{Owners: []*flotillav1.ShardOwner{{Shard: shard, Group: group, Generation: generation}}}
}

func isClosed(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}

func TestWhichLeaderCounts(t *testing.T) {
	var table Table
	var previous raft.NodeID
	for _, step := range []struct {
		what       string
		source     raft.NodeID
		node, term uint64
		want       raft.NodeID
	}{
		{"the first announcement", 1, 7, 5, 7},
		{"a second source agrees", 2, 7, 5, 7},
		{"one source withdraws", 1, 0, 0, 7},
		{"the leader's node denies it", 1, 0, 5, 0},
		{"a new source has not heard of that", 3, 7, 5, 0},
		{"it passes the denial on", 3, 0, 5, 0},
		{"the majority is back, while source 3 is frozen", 1, 7, 5, 7},
		{"a denial of an earlier term", 3, 0, 4, 7},
		{"a second denial", 3, 0, 5, 0},
		{"a higher term", 1, 8, 6, 8},
		{"the new leader fails, while source 2 is frozen", 1, 0, 0, 0},
		{"another election", 1, 9, 7, 9},
		{"a lower term, as after a recovery", 3, 4, 2, 9},
		{"the higher term is withdrawn", 1, 0, 0, 4},
	} {
		changed := table.Changed()
		table.Apply(step.source, says(2, step.node, step.term))
		if got := table.State().Leader(2).Node; got != step.want || isClosed(changed) != (got != previous) {
			t.Fatalf("%s: the leader is %d, and a change was signalled: %v; want %d after %d", step.what, got, isClosed(changed), step.want, previous)
		}
		previous = step.want
	}
	table.withdraw(3)
	if got := table.State().Leaders; len(got) > 0 {
		t.Errorf("after the last stream has ended, the leaders are %v", got)
	}
}

func TestAnOwnerLastsUntilTheMapHasIt(t *testing.T) {
	var table Table
	table.Apply(1, serves(0, 3, 5))
	table.Apply(2, serves(0, 2, 4))
	table.Apply(2, serves(1<<63, 2, 4))
	table.withdraw(1)
	table.Prune(&shardmap.Map{Shards: []shardmap.Assignment{{Group: 2, Generation: 4}}})
	if got, want := table.State().Owners, []ShardOwner{{0, shardmap.Assignment{Group: 3, Generation: 5}}}; !slices.Equal(got, want) {
		t.Fatalf("the owners are %v, want %v", got, want)
	}
	table.Prune(&shardmap.Map{Shards: []shardmap.Assignment{{Group: 3, Generation: 5}}})
	if got := table.State().Owners; len(got) > 0 {
		t.Errorf("the owners are %v, although the map has caught up", got)
	}
}

// A receiver that gets only the changes, and misses any number of states, ends up with the sender's state.
func TestChangesRebuildTheState(t *testing.T) {
	var sender, receiver Table
	var sent State
	for range 2000 {
		sender.Apply(raft.NodeID(rand.N(3)), says(rand.Uint64N(8), rand.Uint64N(3), rand.Uint64N(4)))
		sender.Apply(1, serves(rand.Uint64N(8), rand.Uint64N(4), rand.Uint64N(1000)))
		if rand.N(4) > 0 {
			continue
		}
		state := sender.State()
		receiver.Apply(1, state.Since(sent))
		sent = state
		if got := receiver.State(); !slices.Equal(got.Leaders, state.Leaders) || !slices.Equal(got.Owners, state.Owners) {
			t.Fatalf("the receiver has %v, want %v", got, state)
		}
		if update := state.Since(sent); update != nil {
			t.Fatalf("without a change, the message is %v", update)
		}
	}
}
