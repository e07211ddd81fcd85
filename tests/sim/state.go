package sim

import (
	"cmp"
	"fmt"
	"hash/fnv"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/shardctrler/ctrltest"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv"
)

// stateChecker compares the states of replicas.
type stateChecker struct {
	w       *world
	digests map[raft.GroupID]map[raft.Index]digest
	owners  map[shardGeneration]raft.GroupID
	// replayed is the ID of the last decision that was replayed.
	replayed ctrltest.DecisionID
	// explained is the ID of the last decision that was explained.
	explained ctrltest.DecisionID
	changes   map[changeID]changeHashes
	// comparedChanges says how far each replica's changes have been compared. It is kept per server, because a server's
	// change history ends with its process.
	comparedChanges map[*shardkv.Server]seenChanges
}

// changeID identifies a write of a shard by its version.
type changeID struct {
	shard   shardmap.ShardID
	version uint64
}

// seenChanges says how far the history of each replica was compared.
type seenChanges map[raft.ReplicaKey]uint64

// digest is the hash of a replica's state at an applied index.
type digest struct {
	sum uint64
	// nodeNum is the first node that was seen at this index.
	nodeNum int
}

// shardGeneration identifies one generation of a shard.
type shardGeneration struct{ shard, generation uint64 }

func newStateChecker(w *world) stateChecker {
	return stateChecker{w: w, digests: make(map[raft.GroupID]map[raft.Index]digest), owners: make(map[shardGeneration]raft.GroupID),
		changes: make(map[changeID]changeHashes), comparedChanges: make(map[*shardkv.Server]seenChanges)}
}

// compare checks each replica on a node against the state that other replicas had at the same applied index.
func (c *stateChecker) compare(n *node) {
	if !n.up() || n.host == nil {
		return
	}
	for _, record := range n.host.Recorded() {
		if record.Lost {
			continue
		}
		c.compareChanges(n, record.ID)
		c.compareState(n, record.ID)
	}
}

// compareState compares a replica with the first state that was seen at its applied index, which may be its own.
func (c *stateChecker) compareState(n *node, key raft.ReplicaKey) {
	index, sum, err := c.digestOf(n.states.Inspect().Replica(key))
	if err != nil {
		c.w.fail("Assertion", "node %d: the state of group %d cannot be read: %v", n.num, key.Group, err)
		return
	}
	if index == 0 || c.w.tampered[key] {
		return
	}
	byIndex := c.digests[key.Group]
	if byIndex == nil {
		byIndex = make(map[raft.Index]digest)
		c.digests[key.Group] = byIndex
	}
	first, known := byIndex[index]
	if !known {
		byIndex[index] = digest{sum, n.num}
	} else if first.sum != sum {
		c.w.fail("Equal Replicas", "group %d at index %d: nodes %d and %d have different data", key.Group, index, first.nodeNum, n.num)
		return
	}
	c.w.note("digest", n.num, uint64(key.Group)<<32|uint64(index), sum, func() string { return fmt.Sprintf("g%d at %d", key.Group, index) })
}

// compareChanges compares the changes that a replica reports to watches with
// those of other replicas, in any group.
func (c *stateChecker) compareChanges(n *node, key raft.ReplicaKey) {
	if c.comparedChanges[n.kv] == nil {
		c.comparedChanges[n.kv] = make(seenChanges)
	}
	c.comparedChanges[n.kv][key] = n.kv.Changes(key, c.comparedChanges[n.kv][key], func(shard shardmap.ShardID, version uint64, head, value []byte) {
		id := changeID{shard, version}
		observed, recorded := changeHashes{head: hashBytes(head)}, c.changes[id]
		if value != nil {
			observed.value = hashBytes(value)
		}
		if !recorded.agrees(observed) {
			c.w.fail("Equal Histories", "shard %d version %d: node %d, group %d: the change differs from the one at other replicas", shard, version, n.num, key.Group)
		}
		c.changes[id] = changeHashes{observed.head, cmp.Or(recorded.value, observed.value)}
	})
}

// changeHashes holds the hashes of a change. A hash of 0 means that the part is unknown.
type changeHashes struct{ head, value uint64 }

// agrees reports whether the hashes t and other can describe the same change. A value may be unknown, because a
// replica drops some values when it applies a large batch.
func (t changeHashes) agrees(other changeHashes) bool {
	return (t.head == 0 || t.head == other.head) && (t.value == 0 || other.value == 0 || t.value == other.value)
}

func hashBytes(b []byte) uint64 {
	h := fnv.New64a()
	h.Write(b)
	return h.Sum64()
}

// digestOf returns a replica's applied index and the hash of its state. It skips the planted wrong record, which
// has its own checks.
func (c *stateChecker) digestOf(r *statestore.Replica) (raft.Index, uint64, error) {
	view, err := r.View()
	if err != nil {
		return 0, 0, err
	}
	defer view.Close()
	index, _, _, err := view.Applied()
	if err != nil {
		return 0, 0, err
	}
	h := fnv.New64a()
	it := view.NewIter(nil, nil)
	for ok := it.First(); ok; ok = it.Next() {
		if c.w.wrong.isKey(r.ID().Group, it.Key()) {
			continue
		}
		h.Write([]byte{byte(len(it.Key()))})
		h.Write(it.Key())
		h.Write([]byte{byte(len(it.Value()))})
		h.Write(it.Value())
	}
	return index, h.Sum64(), it.Close()
}

// checkOwners checks that only one group owns each generation of a shard.
func (c *stateChecker) checkOwners(n *node) {
	for _, s := range n.host.Statuses() {
		if s.Key.Group == raft.ConfigGroup {
			continue
		}
		for _, shardStatus := range n.kv.ShardStatuses(s.Key.Group) {
			c.recordOwner(s.Key.Group, shardStatus)
		}
	}
}

// checkTable checks that the config group's table names the real owner of each shard.
func (c *stateChecker) checkTable() {
	for _, n := range c.w.nodes {
		if n.wiped || !n.leadsConfigGroup() {
			continue
		}
		for i, placement := range n.control.machine.State().Shards {
			owner, known := c.owners[shardGeneration{uint64(i), uint64(placement.Generation)}]
			if placement.Group != 0 && (!known || owner != placement.Group) {
				c.w.fail("One Owner", "shard %d of generation %d is owned by group %d, but the config group says group %d", i, placement.Generation, owner, placement.Group)
			}
		}
	}
}

// checkDecisions replays each recorded decision of the controller, and checks that the result is the same.
func (c *stateChecker) checkDecisions() {
	for _, n := range c.w.nodes {
		if n.wiped || !n.leadsConfigGroup() {
			continue
		}
		for _, d := range n.control.machine.State().Decisions {
			if d.ID <= c.replayed {
				continue
			}
			c.replayed = d.ID
			if difference, err := ctrltest.Replay(&d); err != nil || difference != "" {
				c.w.fail("Replay", "decision %d: %s, %v", d.ID, difference, err)
			}
		}
	}
}

// checkExplained checks the explanations that the config group's leader gives.
func (c *stateChecker) checkExplained() {
	for _, n := range c.w.nodes {
		if n.wiped || !n.leadsConfigGroup() {
			continue
		}
		s := n.control.machine.State()
		var observed ctrltest.Observed
		for _, other := range s.Nodes {
			observed.Nodes = append(observed.Nodes, ctrltest.ObservedNode{ID: other.ID, Alive: n.Alive(other.ID)})
		}
		var err error
		c.explained, err = ctrltest.CheckExplained(s, observed, c.explained)
		if err != nil {
			c.w.fail("Explained", "%v", err)
		}
	}
}

func (c *stateChecker) recordOwner(g raft.GroupID, s *flotillav1.ShardStatus) {
	if s.GetState() != "owned" {
		return
	}
	key := shardGeneration{s.GetShard(), s.GetGeneration()}
	if other, known := c.owners[key]; known && other != g {
		c.w.fail("One Owner", "shard %d of generation %d is owned by groups %d and %d", key.shard, key.generation, other, g)
	}
	c.owners[key] = g
}
