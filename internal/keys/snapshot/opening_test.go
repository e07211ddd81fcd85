package snapshot

import (
	"slices"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// twoShards has shard 0 in group 2, and shard 1 in group 3.
var twoShards = &shardmap.Map{Shards: []shardmap.Assignment{{Group: 2}, {Group: 3}}}

// answerAll runs an opening, and reports whether it has reached its end. A request fails if its response is nil.
func answerAll(o *Opening, answer func(*flotillav1.Snapshot) *flotillav1.Response) bool {
	for requests := o.Next(); len(requests) > 0; requests = o.Next() {
		for _, q := range requests {
			if r := answer(q.Snapshot); r != nil {
				o.Take(q, r)
			} else if o.Fail(q) != GoesOn {
				return false
			}
		}
	}
	return true
}

func TestAViewHasEachShardOnce(t *testing.T) {
	type moves = []*flotillav1.CutShards_Move
	handedOff := &flotillav1.CutShards{HandedOff: moves{{Shard: 0, Id: 7, Peer: 3}}}
	for name, x := range map[string]struct {
		source, target *flotillav1.CutShards
		// owner is that of shard 0, or 0 if there is no view.
		owner raft.GroupID
	}{
		"in place":           {&flotillav1.CutShards{Served: []uint32{0}}, &flotillav1.CutShards{Served: []uint32{1}}, 2},
		"moved":              {handedOff, &flotillav1.CutShards{Served: []uint32{0, 1}}, 3},
		"between the groups": {handedOff, &flotillav1.CutShards{Served: []uint32{1}, Importing: moves{{Shard: 0, Id: 7}}}, 2},
		"in another move":    {handedOff, &flotillav1.CutShards{Served: []uint32{1}, Importing: moves{{Shard: 0, Id: 9}}}, 0},
		"moved on":           {handedOff, &flotillav1.CutShards{Served: []uint32{1}}, 0},
		"served twice":       {&flotillav1.CutShards{Served: []uint32{0}}, &flotillav1.CutShards{Served: []uint32{0, 1}}, 0},
	} {
		o := Open(Options{ID: 1, Map: twoShards})
		answerAll(o, func(s *flotillav1.Snapshot) *flotillav1.Response {
			return &flotillav1.Response{Node: 1, CutShards: map[uint64]*flotillav1.CutShards{2: x.source, 3: x.target}[s.Group]}
		})
		if view, ok := o.View(); ok != (x.owner != 0) || (ok && view.Map.Shards[0].Group != x.owner) {
			t.Errorf("%s: there is a view: %t, with shard 0 in group %d; want group %d", name, ok, view.Map.Shards[0].Group, x.owner)
		}
	}
}

func TestTheCutIsTheHighestMoment(t *testing.T) {
	const leader, spare = 1, 2
	for _, ahead := range []uint64{leader, spare} {
		o := Open(Options{ID: 1, Map: twoShards, Members: func(raft.GroupID) []raft.NodeID { return []raft.NodeID{spare, leader} }})
		var cuts []int64
		answerAll(o, func(s *flotillav1.Snapshot) *flotillav1.Response {
			r := &flotillav1.Response{Node: leader, Moment: 10}
			if s.Spare {
				r.Node = spare
			}
			if s.Step == flotillav1.Snapshot_CUT {
				cuts = append(cuts, s.Cut)
			} else if s.Group == 2 && r.Node == ahead {
				r.Moment = 20
			}
			return r
		})
		if !slices.Equal(cuts, []int64{20, 20, 20, 20}) {
			t.Errorf("with node %d ahead, the cuts are %v, want 20 for each leader and spare", ahead, cuts)
		}
	}
}

func TestAReadInsistsOnSparesForHalfOfItsTime(t *testing.T) {
	const leader, openingTime = 1, time.Second
	for timeout, want := range map[time.Duration][]uint64{time.Minute: {2, 3, 2, 3}, 3 * time.Second: {2, 3, 2}, 1500 * time.Millisecond: {2, 3}} {
		options := Options{ID: 1, Map: twoShards, Scope: Scope{Shards: []uint32{0}}, TimeLeft: timeout}
		options.Members = func(raft.GroupID) []raft.NodeID { return []raft.NodeID{2, 3, leader} }
		var asked []uint64
		for isOpen := false; !isOpen && len(asked) <= len(want); options.TimeLeft -= openingTime {
			options.Earlier = Open(options)
			isOpen = answerAll(options.Earlier, func(s *flotillav1.Snapshot) *flotillav1.Response {
				if s.Spare && s.Step == flotillav1.Snapshot_CUT {
					asked = append(asked, s.Nodes[0])
					return nil
				}
				return &flotillav1.Response{Node: append(s.Nodes, leader)[0]}
			})
		}
		if view, _ := options.Earlier.View(); !slices.Equal(asked, want) || !slices.Equal(view.marks[2].Nodes, []uint64{leader}) {
			t.Errorf("with a timeout of %v, the followers %v were asked, and the view is at %v; want %v and the leader", timeout, asked, view.marks[2].Nodes, want)
		}
	}
}
