package sim

import (
	"strconv"
	"strings"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/keys/lockqueue"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// The first scan of a named lock needs no read index, but must see the caller's own write. A leader lacks that write only
// if it has a successor and does not know it. Random faults rarely cause that, because a leader without a majority steps
// down about when the others elect. So the caller deposes leaders itself.

// deafTime is how long a deposed leader receives nothing.
const deafTime = 150 * time.Millisecond

// lockCaller rewrites the only place of a lock, and checks the property First Scan.
type lockCaller struct {
	scanner
	prefix, key []byte
	shard       shardmap.ShardID
}

func newLockCaller(s scanner) lockCaller {
	prefix, _ := lockqueue.Prefix(strconv.Itoa(s.w.rng.IntN(4)))
	key := []byte(lockqueue.NewKey(prefix, strings.Repeat("A", 26)))
	return lockCaller{scanner: s, prefix: []byte(prefix), key: key, shard: s.shardOf(key)}
}

// join writes the place through a node's client. Afterwards, it sometimes deposes the leader.
func (c lockCaller) join(n *node) {
	n.request(c.putPlace(n), func(r *flotillav1.Response, err error) {
		if err != nil {
			return
		}
		c.scanEverywhere(r)
		if group := n.control.ownerOf(c.shard); c.w.chance(20) {
			c.w.after(scanEvery, func() { c.depose(group) })
		}
	})
}

func (c lockCaller) putPlace(n *node) *flotillav1.Request {
	put := &flotillav1.Put{Key: c.key, Value: lockqueue.Place{}.Encode()}
	q := &flotillav1.Request{Shard: uint64(c.shard), Ops: []*flotillav1.Op{{Op: &flotillav1.Op_Put{Put: put}}}}
	c.w.note("join", n.num, q.Shard, 0, q.String)
	return q
}

// depose makes a leader hand its group over while it receives nothing, and writes the place at its successor.
func (c lockCaller) depose(group raft.GroupID) {
	w := c.w
	old := w.leader(group)
	if w.phase != phaseFaulty || !c.canAsk(old) || old.host.Transfer(group, 0 /* to any voter */) != nil {
		return
	}
	w.note("depose", old.num, uint64(group), 0, nil)
	others := w.shuffledNodes()
	w.network.split(others, []endpoint{endpoint(old.num)}, false /* bothWays */)
	w.after(deafTime, func() { w.network.rejoin(endpoint(old.num), others) })
	old.runUntilIdle()
	for range 8 {
		w.after(w.upTo(deafTime), func() { c.joinAtLeader(group) })
	}
}

// joinAtLeader writes the place without a client, which would first wait for the deposed leader.
func (c lockCaller) joinAtLeader(group raft.GroupID) {
	if n := c.w.leader(group); c.w.phase == phaseFaulty && c.canAsk(n) {
		q := c.putPlace(n)
		q.Group = uint64(group)
		n.kv.SubmitLocal([]*flotillav1.Request{q}, c.scanEverywhere)
		n.runUntilIdle()
	}
}

// scanEverywhere sends the first scan to all nodes, if the write of the place has succeeded.
func (c lockCaller) scanEverywhere(written *flotillav1.Response) {
	if written.Code != flotillav1.Code_OK {
		return
	}
	token := written.Results[0].Version
	for _, n := range c.w.nodes {
		c.w.after(c.w.upTo(scanEvery), func() { c.scanQueue(n, token) })
	}
}

func (c lockCaller) scanQueue(n *node, token uint64) {
	if !c.canAsk(n) {
		return
	}
	group := n.control.ownerOf(c.shard)
	if status, _ := n.host.Status(group); status.Role == raft.Leader && c.w.leader(group) != n {
		c.w.counts.DeposedScans++
	}
	q := &flotillav1.Request{
		Shard: uint64(c.shard), Group: uint64(group), Consistency: flotillav1.Consistency_LEASE,
		Ops: []*flotillav1.Op{{Op: &flotillav1.Op_Scan{Scan: &flotillav1.Scan{Prefix: c.prefix, PlaceBefore: token}}}},
	}
	n.kv.SubmitLocal([]*flotillav1.Request{q}, func(r *flotillav1.Response) {
		// A clear may have removed the place.
		if r.Code == flotillav1.Code_OK && len(r.Results[0].Pairs) > 0 && r.Results[0].Pairs[0].Version < token {
			c.w.fail("First Scan", "node %d has answered from a state before version %d: %v", n.num, token, r)
		}
	})
	n.runUntilIdle()
}
