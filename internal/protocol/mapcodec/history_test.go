package mapcodec

import (
	"fmt"
	"math/rand/v2"
	"reflect"
	"slices"
	"testing"

	"google.golang.org/protobuf/proto"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

func largeMap(shardCount, nodeCount int) *shardmap.Map {
	m := &shardmap.Map{ClusterID: "c", Revision: 1, Shards: make([]shardmap.Assignment, shardCount)}
	for i := range m.Shards {
		m.Shards[i] = shardmap.Assignment{Group: raft.GroupID(2 + i%nodeCount), Generation: 1}
	}
	for i := 1; i <= nodeCount; i++ {
		m.Nodes = append(m.Nodes, shardmap.Node{ID: raft.NodeID(i), Name: fmt.Sprint("n", i)})
		m.Groups = append(m.Groups, shardmap.Group{ID: raft.GroupID(i), Members: []shardmap.Member{{Node: raft.NodeID(i)}}})
	}
	return m
}

func withMove(m *shardmap.Map, shard int) *shardmap.Map {
	m = new(*m)
	m.Revision++
	m.Shards = slices.Clone(m.Shards)
	m.Shards[shard].Group++
	m.Shards[shard].Generation++
	return m
}

// replaceOrRemove returns a copy of elements in which e replaces the element with the same ID. In one of three calls it
// only removes that element.
func replaceOrRemove[E any, ID ~uint64](r *rand.Rand, l listDiffer[E, ID], elements []E, e E) []E {
	elements = slices.DeleteFunc(slices.Clone(elements), func(other E) bool { return l.id(other) == l.id(e) })
	if r.IntN(3) > 0 {
		elements = append(elements, e)
	}
	slices.SortFunc(elements, func(a, b E) int { return int(l.id(a)) - int(l.id(b)) })
	return elements
}

// withRandomChange returns a copy of m with a random change. There are few possible values, so changes often undo
// each other.
func withRandomChange(r *rand.Rand, m *shardmap.Map) *shardmap.Map {
	m = new(*m)
	m.Revision += r.Uint64N(2)
	switch r.IntN(5) {
	case 0:
		return withMove(m, r.IntN(len(m.Shards)))
	case 1:
		m.Groups = replaceOrRemove(r, groupDiffer, m.Groups, shardmap.Group{ID: raft.GroupID(1 + r.IntN(6)), Epoch: r.Uint64N(2),
			Preferred: raft.NodeID(r.IntN(2)), Members: []shardmap.Member{{Learner: r.IntN(2) == 0}}})
	case 2:
		node := shardmap.Node{ID: raft.NodeID(1 + r.IntN(6)), State: shardmap.NodeState(r.IntN(2))}
		m.Nodes = replaceOrRemove(r, nodeDiffer, m.Nodes, node)
	case 3:
		m.Access = shardmap.Access{Revision: m.Access.Revision + 1, Users: []shardmap.User{{Name: fmt.Sprint(r.Int())}}}
	case 4:
		m.Config = m.Config + 1
		m.Level = r.Uint32()
	}
	return m
}

// TestChangesLeadToTheSameMap uses two senders that each skip different maps, and a receiver that switches
// between them at random.
func TestChangesLeadToTheSameMap(t *testing.T) {
	for _, withUsers := range []bool{false, true} {
		r, m := rand.New(rand.NewPCG(1, 2)), largeMap(64, 4)
		var senders [2]History
		var received Version
		changeCount, fullMapCount := 0, 0
		for i := range 3000 {
			m = withRandomChange(r, m)
			h := &senders[r.IntN(2)]
			h.Add(m)
			if r.IntN(3) > 0 {
				continue
			}
			w := h.Since(&received.Digest).Encode(withUsers)
			if w.Change != nil {
				changeCount++
			} else {
				fullMapCount++
			}
			if !withUsers && w.Users != nil {
				t.Fatalf("the map for a client contains users: %v", w)
			}
			var err error
			if received, err = received.Apply(w); err != nil {
				t.Fatal(err)
			}
			if got, want := EncodeForNodes(received.Map), h.Since(nil).Encode(withUsers); !proto.Equal(got, want) {
				t.Fatalf("map %d after %v\nis   %v\nwant %v", i, w, got, want)
			}
			var freshHistory History
			freshHistory.Add(m)
			if freshHistory.Latest().Digest != received.Digest {
				t.Fatalf("the digest of map %d depends on the maps before it", i)
			}
		}
		if changeCount < 100 || fullMapCount < 100 {
			t.Errorf("only %d changes and %d whole maps", changeCount, fullMapCount)
		}
	}
}

func TestOnlyAReceiverFarBehindGetsTheWholeMap(t *testing.T) {
	for shards, movesMax := range map[int]int{4096: stepsMax, 64: (64 + 2*8) / 2} {
		var h History
		m := largeMap(shards, 8)
		h.Add(m)
		firstVersion := h.Latest()
		for i := range movesMax + 1 {
			if w := h.Since(&firstVersion.Digest).change; i%movesMax == 0 && (w == nil || len(w.Shards) != i) {
				t.Fatalf("%d shards: after %d moves the change is %v, want one shard for each move", shards, i, w)
			}
			m = withMove(m, i)
			h.Add(m)
		}
		if w := h.Since(&firstVersion.Digest).Encode(false /* withUsers */); w.Change != nil || len(w.Shards) != shards {
			t.Errorf("%d shards: the history is not bounded", shards)
		}
	}
}

func TestAMoveIsSmallAndSharesTheRest(t *testing.T) {
	var h History
	h.Add(largeMap(16_384, 200))
	oldVersion := h.Latest()
	h.Add(withMove(oldVersion.Map, 16_000))
	w := h.Since(&oldVersion.Digest).Encode(true /* withUsers */)
	newVersion, err := oldVersion.Apply(w)
	if err != nil || !reflect.DeepEqual(newVersion, h.Latest()) || proto.Size(w) > 100 {
		t.Fatalf("the change has %d bytes and applying it returned %v, want at most 100 bytes that yield the latest map", proto.Size(w), err)
	}
	if &newVersion.Map.Groups[0] != &oldVersion.Map.Groups[0] || &newVersion.Map.Nodes[0] != &oldVersion.Map.Nodes[0] {
		t.Error("groups or nodes were copied")
	}
	if oldVersion.Map.Shards[16_000].Generation != 1 {
		t.Error("the base was modified")
	}
	if _, err := Decode(w); err == nil {
		t.Error("Decode accepted a change as a whole map")
	}
}

func TestApplyRefuses(t *testing.T) {
	var h History
	h.Add(largeMap(16, 3))
	base := h.Latest()
	h.Add(withMove(base.Map, 3))
	for name, corrupt := range map[string]func(*Version, *flotillav1.ShardMap){
		"no base":         func(v *Version, _ *flotillav1.ShardMap) { *v = Version{} },
		"another base":    func(_ *Version, w *flotillav1.ShardMap) { w.Change.Base++ },
		"another cluster": func(_ *Version, w *flotillav1.ShardMap) { w.ClusterId = "d" },
		"no such shard":   func(_ *Version, w *flotillav1.ShardMap) { w.Change.Shards[0] = 16 },
		"no assignment":   func(_ *Version, w *flotillav1.ShardMap) { w.Shards = nil },
	} {
		v, w := base, h.Since(&base.Digest).Encode(false /* withUsers */)
		corrupt(&v, w)
		if _, err := v.Apply(w); err == nil {
			t.Errorf("%s: the invalid change was accepted", name)
		}
	}
}

// BenchmarkMove measures what one shard move costs the sender and the receiver together, with 200 nodes.
func BenchmarkMove(b *testing.B) {
	for _, shards := range []int{1024, 16_384} {
		firstMap := largeMap(shards, 200)
		maps := [2]*shardmap.Map{firstMap, withMove(firstMap, 7)}
		for name, sendChanges := range map[string]bool{"whole": false, "change": true} {
			b.Run(fmt.Sprint(shards, "/", name), func(b *testing.B) {
				var h History
				var received Version
				for i := 0; b.Loop(); i++ {
					h.Add(maps[i%2])
					var digest *uint64
					if sendChanges {
						digest = &received.Digest
					}
					encoded, _ := proto.Marshal(h.Since(digest).Encode(false /* withUsers */))
					w := new(flotillav1.ShardMap)
					err := proto.Unmarshal(encoded, w)
					if err == nil {
						received, err = received.Apply(w)
					}
					if err != nil {
						b.Fatal(err)
					}
					b.ReportMetric(float64(len(encoded)), "sent-bytes")
				}
			})
		}
	}
}
