package sim

import (
	"context"
	"fmt"
	"math"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv/rebuild"
)

// A standby is a cluster that keeps a copy of another one, its source. With Options.Standby the simulated cluster is a
// standby with one group and no clients. A standbyWriter closes the group to clients and loads keys into it, while all
// the usual faults happen. The keys expire soon by the clock of the source, which is a minute behind the nodes'
// clocks. A standby holds its groups' clocks back, so that keys do not expire before they do at the source. The
// property Held Clock says that each replica keeps every key that expires after the time at which its clock is held.
// After the faults the writer opens the group, and then all keys must expire.

const (
	// standbyTurnEvery is the interval between two turns of the standbyWriter.
	standbyTurnEvery = 20 * time.Millisecond
	standbyName      = "standby"
	standbyKeyCount  = 6
	sourceLag        = time.Minute
	// heldSlack is how far a group's time may exceed its held clock. It allows for the rounding up that happens when a
	// group sets its time back.
	heldSlack = 100 * time.Millisecond
)

// standbyWriter writes to a standby cluster. It receives no responses. Instead, it reads a replica's closure record to
// see which of its steps are committed.
type standbyWriter struct {
	w     *world
	group raft.GroupID
	// sourceTimeMS is the time of the source cluster in Unix milliseconds.
	sourceTimeMS int64
	// loads is sorted by round, a fencing token that rises with each load. Only the last load may still be in flight.
	loads []*flotillav1.LoadRequest
	// opening is true once the writer has begun to open the group.
	opening bool
}

// onlyStandby changes the profile for Options.Standby.
func (w *world) onlyStandby() {
	p := &w.profile
	p.groups = 1
	p.clients = 0
	p.moveEvery = 0
	p.replaceAfter = 0
	p.faults[faultClientCut] = 0
	w.rollout = rollout{release: newRelease, level: newRelease}
	w.txns = txnProfile{}
}

func (w *world) beginStandby() {
	f := &standbyWriter{w: w, sourceTimeMS: w.clock().Add(-sourceLag).UnixMilli()}
	for _, g := range w.nodes[0].control.shardMap.Groups {
		f.group = max(f.group, g.ID)
	}
	w.standby = f
	w.every(func() time.Duration { return standbyTurnEvery }, f.turn)
}

// turn checks the replica on a random node, and sends the next step to that node. The step only succeeds at the leader.
func (f *standbyWriter) turn() {
	w := f.w
	n := w.nodes[w.rng.IntN(len(w.nodes))]
	if w.done || !n.up() || n.pausedUntil > w.now || n.host == nil || !n.kv.Born(f.group) {
		return
	}
	closure := n.kv.Closure(f.group)
	if closure != nil {
		f.check(n, closure)
	}
	q := &flotillav1.CloseRequest{ClusterId: clusterID, Group: uint64(f.group), Backup: standbyName}
	switch last := len(f.loads) - 1; {
	case f.opening:
		q.Step = flotillav1.CloseRequest_OPEN_RESTORED
	case closure == nil && last >= 0:
		// This replica lags behind.
		return
	case closure == nil:
		q.Reason = flotillav1.Closure_FOLLOW
		q.Until = 1
	case last >= 0 && closure.GetRound() < f.loads[last].GetRound():
		f.load(n, f.loads[last])
		return
	case last >= 0 && w.phase == phaseHealed:
		f.opening = true
		return
	case w.chance(50):
		f.loads = append(f.loads, f.renewal())
		return
	default:
		f.sourceTimeMS += w.rng.Int64N(2 * standbyTurnEvery.Milliseconds())
		q.Step = flotillav1.CloseRequest_HOLD
		q.Until = f.sourceTimeMS
		q.Standby = &flotillav1.StandbyReport{Source: standbyName, Cut: f.sourceTimeMS}
	}
	w.note("close", n.num, uint64(f.group), uint64(q.GetStep()), q.String)
	n.closeGroup(q)
	n.runUntilIdle()
}

// firstRound is the round of the first load. Each CLOSE request raises the group's round, and firstRound exceeds every
// round that delayed copies of that request can cause.
const firstRound = 1 << 60

// renewal returns a load that gives a random key a new expiry, at most 500 ms after the source's current time.
func (f *standbyWriter) renewal() *flotillav1.LoadRequest {
	name := fmt.Append(nil, "renewed", f.w.rng.IntN(standbyKeyCount))
	return &flotillav1.LoadRequest{
		ClusterId: clusterID, Group: uint64(f.group), Shard: uint32(shardmap.Shard(name, f.w.profile.shards)),
		Backup: standbyName, Changes: true, Round: firstRound + uint64(len(f.loads))*roundsApart,
		Records: []*flotillav1.LoadRecord{{Name: name, ExpireAt: f.sourceTimeMS + 1 + f.w.rng.Int64N(500)}},
	}
}

// roundsApart is the gap between the rounds of two loads. It leaves room for delayed copies of CLOSE, which raise the
// group's round.
const roundsApart = 1 << 46

// load proposes a load without waiting for the response.
func (f *standbyWriter) load(n *node, q *flotillav1.LoadRequest) {
	f.w.note("load", n.num, uint64(f.group), q.GetRound(), q.String)
	n.callBackup(func(ctx context.Context, service flotillav1.BackupServer) { _, _ = service.Load(ctx, q) })
	n.runUntilIdle()
}

// check checks the property Held Clock at the replica on n.
func (f *standbyWriter) check(n *node, closure *flotillav1.Closure) {
	stored, ok := f.storedKeys(n)
	if !ok {
		return
	}
	want := make(map[string]int64)
	for _, q := range f.loads {
		if r := q.GetRecords()[0]; q.GetRound() <= closure.GetRound() {
			want[string(r.GetName())] = r.GetExpireAt()
		}
	}
	for i := range standbyKeyCount {
		name := fmt.Sprint("renewed", i)
		if expiry := want[name]; expiry > closure.GetUntil()+heldSlack.Milliseconds() {
			f.w.counts.Held++
			if stored[name] != expiry {
				f.w.fail("Held Clock", "node %d lacks %s, which expires %d ms after its held clock",
					n.num, name, expiry-closure.GetUntil())
			}
		}
	}
}

// storedKeys returns the keys that the replica of a node stores, with their expiries.
func (f *standbyWriter) storedKeys(n *node) (keys map[string]int64, ok bool) {
	g, shards := n.copyGroup(f.group), f.w.profile.shards
	if g == nil {
		return nil, false
	}
	c := rebuild.New(statestore.OpenModel(statestore.NewModel(), nil), math.MaxInt64, f.w.profile.shardLimits())
	defer c.Close()
	err := g.install(c, f.group)
	if err == nil {
		_, err = c.Changes(shards)
	}
	keys = make(map[string]int64)
	for shard := 0; shard < shards && err == nil; shard++ {
		var view *rebuild.View
		if view, err = c.View(shardmap.ShardID(shard)); err == nil {
			err = view.Records(0 /* timeMs */, false /* visitPages */, func(r rebuild.Record) error {
				keys[string(r.Name)] = r.Expires
				return nil
			})
			view.Close()
		}
	}
	if err != nil {
		f.w.fail("Assertion", "node %d: the state of group %d cannot be read: %v", n.num, f.group, err)
	}
	return keys, err == nil
}

// healedTurn ends the run when all replicas are open, and their keys have expired.
func (f *standbyWriter) healedTurn() {
	w, pending := f.w, ""
	for _, n := range w.upNodes() {
		if n.host == nil || !n.kv.Born(f.group) {
			continue
		}
		if keys, _ := f.storedKeys(n); len(keys) > 0 || n.kv.Closure(f.group) != nil {
			pending = fmt.Sprintf("node %d has %d keys, and closure %v", n.num, len(keys), n.kv.Closure(f.group))
		}
	}
	switch {
	case f.opening && pending == "" && w.comparedAll():
		for _, n := range w.upNodes() {
			w.states.compare(n)
		}
		w.done = true
	case w.now-w.healedAt > healedWithin:
		w.fail("Progress", "%v after the end of the faults: %s%s", healedWithin, pending, w.describe())
	}
}
