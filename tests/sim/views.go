package sim

import (
	"bytes"
	"maps"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/assert"
	"github.com/flotilla-kv/flotilla/internal/keys/snapshot"
	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/internal/routing"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// With Options.Views, nodes open views of all shards or of some, and read each key at the leader and at the spare. A view
// promises what a backup does, so it enters the history as one, and all checks of transactions apply. Nodes also try
// checked reads of the same keys, which enter it as ordinary transactions.

// viewEvery is the longest interval between two openings.
const viewEvery = 50 * time.Millisecond

// onlyViews adjusts the profile for Options.Views. Late decisions leave intents at the cuts.
func onlyViews(w *world) {
	w.onlyTransactions()
	w.rollout = rollout{release: newRelease, level: newRelease}
	if w.chance(30) {
		w.rollout = rollout{release: oldRelease, level: oldRelease, installEvery: 50 * time.Millisecond, finishEvery: 100 * time.Millisecond}
		w.profile.duration += time.Second
	}
	w.profile.makeRoomForBatches()
	w.txns.decisionDelayMax = 50 * time.Millisecond
	if w.options.Shared {
		onlyShared(w)
	}
}

// viewer opens one view, and reads it. It gives up after any error of a leader.
type viewer struct {
	node    *node
	options snapshot.Options
	opening *snapshot.Opening
	copies  *viewCopies
	// cut is that of the latest opening.
	cut     int64
	beganAt time.Duration
	// read has a get for each key of the view.
	read *op
}

func beginViews(w *world) {
	every := func(interval time.Duration, turn func(*node)) {
		w.every(func() time.Duration { return w.upTo(interval) }, func() {
			if n := w.anyUp(); w.phase == phaseFaulty && n != nil && hasViews(n) {
				turn(n)
			}
		})
	}
	copies := beginViewCopies(w)
	every(viewEvery, func(n *node) {
		v := newViewer(n)
		v.copies = copies
		v.open()
	})
	every(viewEvery, func(n *node) { newViewer(n).askPositions() })
	every(seatEvery, (&seat{w: w}).turn)
}

func hasViews(n *node) bool {
	return scanner{n.w}.canAsk(n) && n.control.shardMap.Level >= protocol.Level9
}

func newViewer(n *node) *viewer {
	w, m := n.w, n.control.shardMap
	o := snapshot.Options{ID: w.rng.Uint64() | 1, Map: m, TimeLeft: 2 * time.Second, PrefersSpare: func(_, _ raft.NodeID) bool { return false }}
	o.Members = func(id raft.GroupID) (nodes []raft.NodeID) {
		g, _ := m.Group(id)
		for _, i := range w.rng.Perm(len(g.Members)) {
			nodes = append(nodes, g.Members[i].Node)
		}
		return nodes
	}
	if w.chance(50) {
		shards := map[uint32]bool{w.rng.Uint32N(uint32(len(m.Shards))): true, w.rng.Uint32N(uint32(len(m.Shards))): true}
		o.Scope.Shards = slices.Sorted(maps.Keys(shards))
	}
	v := &viewer{node: n, options: o, opening: snapshot.Open(o), beganAt: w.now, read: w.txnBuilder.readAll()}
	v.read.then = slices.DeleteFunc(v.read.then, func(get *op) bool {
		return len(o.Scope.Shards) > 0 && !slices.Contains(o.Scope.Shards, uint32(shardmap.Shard([]byte(get.key), len(m.Shards))))
	})
	return v
}

// sendAll calls done with the responses. That of a failed request is nil.
func (v *viewer) sendAll(requests []*flotillav1.Request, done func([]*flotillav1.Response)) {
	responses, left := make([]*flotillav1.Response, len(requests)), len(requests)
	for i, q := range requests {
		v.node.request(q, func(r *flotillav1.Response, _ error) {
			responses[i] = r
			if left--; left == 0 {
				done(responses)
			}
		})
	}
}

func (v *viewer) release() {
	v.sendAll(v.opening.ToAllNodes(flotillav1.Snapshot_RELEASE), func([]*flotillav1.Response) {})
}

func (v *viewer) open() {
	requests := v.opening.Next()
	if len(requests) == 0 {
		if view, ok := v.opening.View(); ok && len(v.read.then) > 0 {
			v.node.schedule(v.node.w.upTo(viewEvery), func() { v.readKeys(view) })
		} else {
			v.release()
		}
		return
	}
	v.sendAll(requests, func(responses []*flotillav1.Response) {
		for i, r := range responses {
			if q := requests[i].Snapshot; q.Step == flotillav1.Snapshot_CUT {
				v.cut = q.Cut
			}
			if r != nil {
				v.opening.Take(requests[i], r)
			} else if v.opening.Fail(requests[i]) == snapshot.Fatal {
				v.release()
				return
			}
		}
		if slices.Contains(responses, nil) {
			v.release()
			v.options.ID, v.options.Earlier = v.node.w.rng.Uint64()|1, v.opening
			v.options.TimeLeft = v.options.TimeLeft * 2 / 3
			v.opening = snapshot.Open(v.options)
		}
		v.open()
	})
}

// askPositions begins a checked read.
func (v *viewer) askPositions() {
	m := v.options.Map
	shardOf := v.options.Scope.Groups(m)
	var requests []*flotillav1.Request
	for _, shard := range slices.Sorted(maps.Values(shardOf)) {
		requests = append(requests, &flotillav1.Request{Shard: uint64(shard), Snapshot: &flotillav1.Snapshot{Step: flotillav1.Snapshot_POSITION}})
	}
	v.sendAll(requests, func([]*flotillav1.Response) {
		positions := make(map[raft.GroupID]uint64)
		for group := range shardOf {
			if positions[group] = routing.SnapshotsOf(v.node.internalClient.router).Position(group).Index; positions[group] == 0 {
				return
			}
		}
		v.readChecked(snapshot.Checked(m, positions))
	})
}

func (v *viewer) readChecked(checked *snapshot.Snapshot) {
	v.beganAt = v.node.w.now
	v.sendAll(v.gets(checked), func(responses []*flotillav1.Response) {
		var results []*flotillav1.Result
		for _, r := range responses {
			if len(r.GetResults()) == 0 {
				return
			}
			results = append(results, r.Results[0])
		}
		v.record(results, &v.node.w.counts.CheckedReads)
	})
}

func (v *viewer) gets(s *snapshot.Snapshot) (requests []*flotillav1.Request) {
	for _, get := range v.read.then {
		q := &flotillav1.Request{Ops: []*flotillav1.Op{get.toProto()}}
		err := s.Mark(q)
		assert.That(err == nil, "a snapshot lacks key %s of its scope: %v", get.key, err)
		requests = append(requests, q)
	}
	return requests
}

// readKeys sends each get to the first node of its group, and then to the last.
func (v *viewer) readKeys(view *snapshot.Snapshot) {
	var requests []*flotillav1.Request
	for _, q := range v.gets(view) {
		for _, node := range []uint64{q.Snapshot.Nodes[0], q.Snapshot.Nodes[len(q.Snapshot.Nodes)-1]} {
			atNode := proto.CloneOf(q)
			atNode.Snapshot.Nodes = []uint64{node}
			requests = append(requests, atNode)
		}
	}
	v.sendAll(requests, func(responses []*flotillav1.Response) {
		v.release()
		v.finish(responses)
	})
}

func (v *viewer) finish(responses []*flotillav1.Response) {
	w, o := v.node.w, v.read
	var results []*flotillav1.Result
	for pair := range slices.Chunk(responses, 2) {
		pair = slices.DeleteFunc(pair, func(r *flotillav1.Response) bool { return r == nil })
		if len(pair) == 0 || w.done {
			return
		}
		a, b := pair[0].Results[0], pair[len(pair)-1].Results[0]
		if a.Status != b.Status || a.Version != b.Version || !bytes.Equal(a.Value, b.Value) {
			w.fail("Views", "key %s is %v at the leader, and %v at the spare", o.then[len(results)].key, a, b)
		}
		results = append(results, a)
	}
	v.copies.offer(v, results)
	o.backup = true
	v.record(results, &w.counts.Views)
}

// record adds the read to the history, and counts it.
func (v *viewer) record(results []*flotillav1.Result, count *int) {
	w, o := v.node.w, v.read
	if w.history.finalReads > 0 || w.done {
		return
	}
	o.conditionsHeld = true
	w.history.began(0 /* client */, v.beganAt, o)
	o.finish(w.now, outcomeOK)
	for i, get := range o.then {
		get.record(results[i])
		v.checkAcknowledged(get)
	}
	*count++
	w.note("view", v.node.num, uint64(o.id), 0, o.String)
}

// checkAcknowledged fails if a list lacks a token whose append was acknowledged before the view began.
func (v *viewer) checkAcknowledged(get *op) {
	for _, o := range v.node.w.history.ops {
		if o.kind == opAppend && o.key == get.key && o.outcome == outcomeOK && o.end < v.beganAt && !strings.Contains(get.result, o.value) {
			v.node.w.fail("Views", "view %d lacks operation %d, which was acknowledged before", v.read.id, o.id)
		}
	}
}
