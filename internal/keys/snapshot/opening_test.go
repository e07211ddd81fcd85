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

// answerAll runs an opening to its end, or until a request gets no response.
func answerAll(o *Opening, answer func(*flotillav1.Snapshot) *flotillav1.Response) {
	for requests := o.Next(); len(requests) > 0; requests = o.Next() {
		for _, q := range requests {
			r := answer(q.Snapshot)
			if r == nil {
				o.Fail(q)
				return
			}
			o.Take(q, r)
		}
	}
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

func TestAnOpeningAsksEachFollowerTwice(t *testing.T) {
	const leader = 1
	for timeLeft, want := range map[time.Duration][]uint64{time.Minute: {2, 3, 2, 3}, time.Second: {2, 3}} {
		options := Options{ID: 1, Map: twoShards, Scope: Scope{Shards: []uint32{0}}, TimeLeft: timeLeft}
		options.Members = func(raft.GroupID) []raft.NodeID { return []raft.NodeID{2, 3, leader} }
		var asked []uint64
		for hasFailed := true; hasFailed && len(asked) <= len(want); {
			o := Open(options)
			options.Earlier, hasFailed = o, false
			answerAll(o, func(s *flotillav1.Snapshot) *flotillav1.Response {
				if s.Spare && s.Step == flotillav1.Snapshot_CUT {
					asked, hasFailed = append(asked, s.Nodes[0]), true
					return nil
				}
				return &flotillav1.Response{Node: append(s.Nodes, leader)[0]}
			})
		}
		if !slices.Equal(asked, want) {
			t.Errorf("with %v left, the followers %v were asked for a spare, want %v", timeLeft, asked, want)
		}
	}
}
