package shardmap

import (
	"slices"
	"testing"

	"github.com/flotilla-kv/flotilla/raft"
)

func TestLikelyLeaders(t *testing.T) {
	g := Group{Preferred: 3, Members: []Member{{Node: 1, Learner: true}, {Node: 2}, {Node: 3}, {Node: 4}}}
	if got, want := g.LikelyLeaders(0, 9, 4, 9), []raft.NodeID{9, 4, 3, 2, 1}; !slices.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}
