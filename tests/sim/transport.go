package sim

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"time"

	"google.golang.org/protobuf/proto"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/multiraft"
	"github.com/flotilla-kv/flotilla/raft/transport"
)

func (proc *process) livenessOf(peerID raft.NodeID) *transport.Liveness {
	l := proc.liveness[peerID]
	if l == nil {
		l = transport.NewLiveness(proc.boot)
		proc.liveness[peerID] = l
	}
	return l
}

// ping sends a ping to the other nodes, and checks which of them are silent.
func (n *node) ping() {
	if n.host == nil {
		return
	}
	stuck := n.host.Stuck() != ""
	for _, peer := range n.w.nodes {
		if peer == n || peer.id == 0 {
			continue
		}
		if peer.wiped && n.liveness[peer.id] == nil {
			continue
		}
		shouldPing := n.w.hardware == nil || n.w.hardware.pings(n, peer)
		if !shouldPing && !n.Alive(peer.id) {
			continue
		}
		l := n.livenessOf(peer.id)
		l.Expire(n.clock(), suspectAfter)
		n.reportLiveness(peer.id, l)
		if stuck || !shouldPing {
			continue
		}
		p, greeting := l.Next(n.clock(), n.wall()), n.greeting()
		for _, d := range n.w.network.datagramDelays(endpoint(n.num), endpoint(peer.num)) {
			n.w.after(d, func() { peer.onPing(greeting, p, d) })
		}
	}
	n.runUntilIdle()
}

// onPing handles a ping that has taken the given time. Twice that time counts as its round trip.
func (n *node) onPing(sender greeting, p transport.Ping, took time.Duration) {
	if !n.up() || n.host == nil || n.pausedUntil > n.w.now || !n.admits(sender) {
		return
	}
	l := n.livenessOf(sender.from)
	l.Heard(n.clock(), p, suspectAfter)
	n.roundTrips.Record(n.clock(), sender.from, 2*took)
	n.reportLiveness(sender.from, l)
	n.runUntilIdle()
}

// lateness simulates transport.Transport.Lateness.
func (n *node) lateness() (worst time.Duration) {
	if !n.up() {
		return 0
	}
	now := n.clock()
	for _, l := range n.liveness {
		worst = max(worst, l.Lateness(now))
	}
	return worst
}

// onConnectionReset is called when the connection to a node has broken.
func (n *node) onConnectionReset(o *node) {
	if l := n.liveness[o.id]; l != nil && n.host != nil {
		l.Broken()
		n.reportLiveness(o.id, l)
		n.runUntilIdle()
	}
}

// reportLiveness tells the host if a peer has gone down or come up.
func (n *node) reportLiveness(id raft.NodeID, l *transport.Liveness) {
	down, up, boot := l.News()
	if down {
		// The connection is closed, so the peer must be admitted again.
		delete(n.admitted, id)
		n.host.PeerDown(id)
	}
	if up {
		n.host.PeerUp(id, boot)
	}
	if down || up {
		n.w.note("peer", n.num, uint64(id), boot, func() string { return fmt.Sprintf("down %t up %t", down, up) })
	}
}

// The following methods are the host's transport.

// Send implements multiraft.Transport.
func (n *node) Send(to raft.NodeID, messages []raft.Message) {
	w := n.w
	peer := w.find(to)
	if peer == nil || !n.up() {
		return
	}
	messages = append([]raft.Message(nil), messages...)
	greeting := n.greeting()
	for i := range messages {
		w.raft.onSend(n, &messages[i])
		w.wrong.onSend(&messages[i])
	}
	for _, d := range w.network.datagramDelays(endpoint(n.num), endpoint(peer.num)) {
		w.after(d, func() { peer.deliver(greeting, messages) })
	}
}

func (n *node) deliver(sender greeting, messages []raft.Message) {
	switch {
	case !n.up() || n.host == nil:
		return
	case n.pausedUntil > n.w.now:
		proc := n.process
		n.w.after(n.pausedUntil-n.w.now, func() {
			if n.process == proc {
				n.deliver(sender, messages)
			}
		})
		return
	case !n.admits(sender):
		return
	}
	for i := range messages {
		m := &messages[i]
		n.w.raft.onReceive(m)
		n.w.note("deliver", n.num, uint64(sender.from), hashOf(m), func() string { return describe(m) })
	}
	n.host.HandleMessages(sender.from, messages)
	n.runUntilIdle()
}

// SendSnapshot implements multiraft.Transport. It runs as a task, and each chunk
// takes some time.
func (n *node) SendSnapshot(ctx context.Context, to raft.NodeID, h transport.SnapshotHeader, nextChunk func() ([]byte, error)) error {
	w := n.w
	peer := w.find(to)
	proc := n.process
	if peer == nil || !peer.up() || peer.host == nil || proc == nil || !peer.admits(n.greeting()) {
		return errCutOff
	}
	receiver := peer.process
	w.note("snapshot", n.num, uint64(h.Group), uint64(h.Mark.Index), func() string { return fmt.Sprintf("to n%d", peer.num) })
	from := transport.Checkpoint{Replica: raft.ReplicaKey{Group: h.Group, Replica: h.From}, Index: h.Mark.Index}
	w.wrong.onCopyOffered(offeredCopy{sender: n, receiver: peer, from: from})
	nextChunkArrives := func() bool {
		if !w.wait(w.upTo(2 * w.profile.delay)) {
			return false
		}
		// Wait while the receiver is paused.
		for peer.process == receiver && receiver.pausedUntil > w.now {
			if !w.wait(receiver.pausedUntil - w.now) {
				return false
			}
		}
		return ctx.Err() == nil && n.process == proc && peer.process == receiver &&
			!w.network.blocked[direction{endpoint(n.num), endpoint(peer.num)}]
	}
	damaged := false
	err := receiver.host.HandleSnapshot(ctx, n.id, h, func() ([]byte, error) {
		if !nextChunkArrives() {
			return nil, io.ErrUnexpectedEOF
		}
		peer.maybeCrashDuringRepair(h.Group, n)
		chunk, err := nextChunk()
		if err == nil && len(chunk) > 0 && !w.network.isCalm && w.rng.IntN(1000) < w.profile.damagedChunkRate {
			damaged = true
			chunk = withFlippedBit(w.rng, chunk)
		}
		return chunk, err
	})
	if damaged {
		w.counts.Damaged++
		w.note("damaged", peer.num, uint64(h.Group), uint64(h.Mark.Index), nil)
		if err == nil && n.process == proc {
			w.fail("Equal Replicas", "node %d accepts a snapshot of group %d that was damaged on its way", peer.num, h.Group)
		}
	}
	if peer.process == receiver {
		peer.runUntilIdle()
	}
	if errors.Is(err, multiraft.ErrSnapshotRefused) {
		return fmt.Errorf("%w: %w", transport.ErrSnapshotRefused, err)
	}
	if err == nil {
		w.counts.Snapshots++
		w.wrong.check()
		w.note("installed", peer.num, uint64(h.Group), uint64(h.Mark.Index), nil)
	}
	return err
}

// withFlippedBit returns a copy of a chunk with one changed bit.
func withFlippedBit(rng *rand.Rand, chunk []byte) []byte {
	chunk = bytes.Clone(chunk)
	chunk[rng.IntN(len(chunk))] ^= 1 << rng.IntN(8)
	return chunk
}

// Alive implements multiraft.Transport.
func (n *node) Alive(id raft.NodeID) bool {
	if id == n.id {
		return true
	}
	return n.up() && n.liveness[id] != nil && n.liveness[id].Up()
}

// Leaving implements multiraft.Transport. Simulated nodes never announce that
// they will stop.
func (n *node) Leaving(raft.NodeID) bool { return false }

// Clock implements multiraft.Transport.
func (n *node) Clock(id raft.NodeID) (int64, bool) {
	if l := n.liveness[id]; l != nil {
		return l.Clock(n.clock())
	}
	return 0, false
}

// Clocks implements multiraft.Transport.
func (n *node) Clocks() []int64 {
	clocks := []int64{n.wall()}
	for _, o := range n.w.nodes {
		if o != n && o.id != 0 {
			if ms, ok := n.Clock(o.id); ok {
				clocks = append(clocks, ms)
			}
		}
	}
	return clocks
}

// The following methods carry shard moves.

// pull sends a request of a shard move to the leader of a group.
func (n *node) pull(q *flotillav1.PullRequest, done func(*flotillav1.PullResponse)) {
	w, proc, answered := n.w, n.process, false
	group := raft.GroupID(q.GetGroup())
	finish := func(r *flotillav1.PullResponse) {
		if answered || n.process != proc {
			return
		}
		answered = true
		switch {
		case r == nil || r.GetCode() == flotillav1.Code_UNAVAILABLE:
			delete(n.sourceLeaders, group)
		case r.GetCode() == flotillav1.Code_NOT_LEADER:
			n.sourceLeaders[group] = raft.NodeID(r.GetLeaderNode())
		}
		if w.onPulled != nil {
			w.onPulled(q, r)
		}
		done(r)
		n.runUntilIdle()
	}
	w.after(askTimeout, func() { finish(nil) })
	if w.hardware != nil && w.hardware.dropsPull != nil && w.hardware.dropsPull(q) {
		return
	}
	source := w.find(n.sourceLeaders[group])
	if source == nil {
		source = n.anyMember(group)
		if source == nil {
			return
		}
		n.sourceLeaders[group] = source.id
	}
	w.note("pull", n.num, q.GetShard(), q.GetMigration(), func() string { return fmt.Sprintf("g%d at n%d: %v", group, source.num, q.GetWant()) })
	n.send(source, func() {
		if source.host == nil {
			return
		}
		source.kv.PullDirectly(q, func(r *flotillav1.PullResponse) {
			if source.up() {
				source.send(n, func() { finish(w.maybeCorrupt(r)) })
			}
		})
	})
}

// startSlowTask starts a scan or a comparison of a moving shard, after a delay that stands for its duration.
func (n *node) startSlowTask(task func()) {
	w, proc := n.w, n.process
	n.schedule(w.between(w.profile.scanTime/2, w.profile.scanTime), func() { w.startTask(task, n.runUntilIdleFunc(proc)) })
}

// anyMember returns some member of a group, according to this node's map.
func (n *node) anyMember(id raft.GroupID) *node {
	if n.control.shardMap == nil {
		return nil
	}
	g, ok := n.control.shardMap.Group(id)
	if !ok || len(g.Members) == 0 {
		return nil
	}
	return n.w.find(g.Members[n.w.rng.IntN(len(g.Members))].Node)
}

// maybeCorrupt returns the response, sometimes with one bit flipped.
func (w *world) maybeCorrupt(r *flotillav1.PullResponse) *flotillav1.PullResponse {
	hasData := len(r.GetPacked()) > 0 || (len(r.GetItems()) > 0 && len(r.Items[0].Stored) > 0)
	if !hasData || w.network.isCalm || w.rng.IntN(1000) >= w.profile.damagedChunkRate {
		return r
	}
	r = proto.Clone(r).(*flotillav1.PullResponse)
	if n := len(r.Further); n > 0 && len(r.Further[n-1].Packed) > 0 {
		r.Further[n-1].Packed = withFlippedBit(w.rng, r.Further[n-1].Packed)
	} else if r.ByDigests {
		r.Packed = withFlippedBit(w.rng, r.Packed)
	} else {
		r.Items[0].Stored = withFlippedBit(w.rng, r.Items[0].Stored)
	}
	return r
}

// serve handles a request. It calls respond unless the process ends first.
func (n *node) serve(q *flotillav1.Request, respond func(*flotillav1.Response)) {
	proc := n.process
	n.kv.Submit(context.Background(), []*flotillav1.Request{q}, func(r *flotillav1.Response) {
		if n.process != proc || n.silent {
			return
		}
		respond(r)
	})
	if len(q.GetFrame()) > 0 && q.GetId()%2 == 0 {
		// Delay half of the frames, so that other requests arrive before their commands run.
		n.w.after(2*time.Millisecond, n.runUntilIdleFunc(proc))
		return
	}
	n.runUntilIdle()
}
