package finder

import (
	"cmp"
	"fmt"
	"net"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/tick"
	"github.com/flotilla-kv/flotilla/internal/redis/pubsub"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// Peers provides the liveness of nodes. It is the same as resp.Peers.
type Peers interface {
	// Self is this node.
	Self() raft.NodeID
	// Serves reports whether a node is reachable, has its finder port open and is not about to stop. The argument may
	// be Self.
	Serves(raft.NodeID) bool
	// Hangs reports whether a node is known to have stopped answering without closing its connections.
	Hangs(raft.NodeID) bool
	// Alone reports whether this node has lost contact with all other nodes.
	Alone() bool
}

// RestartedPeers is Peers at a node that has run before.
type RestartedPeers interface {
	// Uptime returns for how long another node has been running, or 0 if that is not known.
	Uptime(raft.NodeID) time.Duration
}

const (
	// checkPeriod is how often the finder checks the peers.
	checkPeriod = 50 * time.Millisecond
	// returnAfter is how long a node must be up after a failure before clients are sent to it again.
	returnAfter = 10 * time.Second
	// startMargin is how long a node may take from its start to its first check.
	startMargin = 2 * time.Second
)

// Finder watches which nodes are up, and publishes the result as a Topology: the list of nodes to which clients of Redis
// Cluster and Sentinel are sent. Those clients ask for it at each node's finder port. A Finder is safe for concurrent use.
type Finder struct {
	peers     Peers
	newestMap func() *shardmap.Map
	hub       *pubsub.Hub
	topology  atomic.Pointer[Topology]

	// mu guards the following fields and serializes updates of topology.
	mu       sync.Mutex
	shardMap *shardmap.Map
	// listed caches listNodes(shardMap).
	listed  []listedNode
	history map[raft.NodeID]presence
	// allSteady is true if, at the last check, every node was serving and none had been down within returnAfter.
	allSteady bool
	// held has the delayed +switch-master events for Sentinel clients, the oldest first.
	held []heldSwitch
}

// presence is the availability history of a node.
type presence struct {
	// listedAt is the time of the first check that included the node.
	listedAt time.Time
	// hasServed is true if the node has ever been seen serving. A node that has been listed for returnAfter is assumed to
	// have served, because it may have gone down before this node started.
	hasServed bool
	// lastDown is the last time the node was seen down after having served.
	lastDown time.Time
}

// New returns a finder that publishes Sentinel's events on hub. It has no topology before the first Update.
func New(peers Peers, newestMap func() *shardmap.Map, hub *pubsub.Hub) *Finder {
	return &Finder{peers: peers, newestMap: newestMap, hub: hub}
}

// Topology returns the current topology. It is nil until Update has found this node in a shard map.
func (f *Finder) Topology() *Topology { return f.topology.Load() }

// Follow keeps updating the topology until the given channel is closed.
func (f *Finder) Follow(closed <-chan struct{}) {
	ticker := tick.New(checkPeriod)
	defer ticker.Stop()
	for {
		select {
		case <-ticker.C:
			ticker.ScheduleNext()
			f.Update(time.Now())
		case <-closed:
			return
		}
	}
}

// Update makes a new topology if anything has changed, and tells Sentinel clients.
func (f *Finder) Update(now time.Time) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.sendHeldSwitches(now)
	if m := f.newestMap(); m != f.shardMap {
		f.shardMap = m
		f.listed = listNodes(m)
	} else if f.allSteady && f.allServe() {
		// Nothing has changed. This common case must be cheap with hundreds of nodes.
		return
	}
	nodes := slices.Clone(f.listed)
	oldTopology := f.topology.Load()
	id := f.peers.Self()
	selfIndex := slices.IndexFunc(nodes, func(m listedNode) bool { return m.id == id })
	if selfIndex < 0 {
		// This node is being removed.
		return
	}
	for _, i := range f.chooseActive(nodes, selfIndex, now) {
		nodes[i].activeSince = cmp.Or(oldTopology.activeSince(nodes[i].id), now)
	}
	name := cmp.Or(f.shardMap.MasterName, shardmap.DefaultMasterName)
	var oldLeaders *leaderTable
	if oldTopology != nil {
		oldLeaders = oldTopology.leaders
	}
	leaders := newLeaderTable(f.shardMap, nodes, id, oldLeaders, now)
	if oldTopology != nil && oldTopology.masterName == name && slices.Equal(oldTopology.nodes, nodes) && leaders.equal(oldLeaders) {
		return
	}
	updatedTopology := newTopology(nodes, selfIndex)
	updatedTopology.masterName = name
	updatedTopology.setLeaders(leaders)
	updatedTopology.inheritLostSlots(oldTopology, now)
	f.topology.Store(updatedTopology)
	if oldTopology != nil {
		f.switchMasters(oldTopology, updatedTopology, now)
	}
}

// allServe reports whether every listed node is serving and this node is not isolated.
func (f *Finder) allServe() bool {
	isDown := func(n listedNode) bool { return !f.peers.Serves(n.id) }
	return !slices.ContainsFunc(f.listed, isDown) && (len(f.listed) <= 2 || !f.peers.Alone())
}

// activeSince returns when a node began to accept clients, or zero if it accepts none. r may be nil.
func (r *Topology) activeSince(id raft.NodeID) time.Time {
	if r != nil {
		byID := func(m listedNode, id raft.NodeID) int { return cmp.Compare(m.id, id) }
		if i, found := slices.BinarySearchFunc(r.nodes, id, byID); found {
			return r.nodes[i].activeSince
		}
	}
	return time.Time{}
}

// listNodes returns the nodes of a map. None of them takes clients yet.
func listNodes(m *shardmap.Map) (nodes []listedNode) {
	if m == nil {
		return nil
	}
	for _, n := range m.Nodes {
		host, portText, _ := net.SplitHostPort(n.RespAddr)
		if port, err := strconv.Atoi(portText); err == nil && n.State != shardmap.NodeRemoved {
			nodes = append(nodes, listedNode{id: n.ID, runID: RunID(m.ClusterID, uint64(n.ID)), host: host, port: port})
		}
	}
	slices.SortFunc(nodes, func(a, b listedNode) int { return cmp.Compare(a.id, b.id) })
	return nodes
}

// chooseActive returns the indexes of the nodes that take clients, at least one. It prefers the steady nodes, which
// serve and have not been down within returnAfter. Failing that, it takes all nodes that serve, then the other nodes if
// this one is cut off, and finally this node.
func (f *Finder) chooseActive(nodes []listedNode, self int, now time.Time) []int {
	// A node that has lost contact with several others cannot serve. It is more likely to be partitioned than to be the
	// only survivor, unless all groups were recovered on it.
	isCutOff := len(nodes) > 2 && f.peers.Alone() && !isOnlyVoter(f.shardMap, nodes[self].id)
	var steady, serving, others []int
	history := make(map[raft.NodeID]presence, len(nodes))
	for i := range nodes {
		p := f.history[nodes[i].id]
		p.listedAt = cmp.Or(p.listedAt, now)
		p.hasServed = p.hasServed || (i != self && now.Sub(p.listedAt) >= returnAfter)
		if i == self && p.lastDown.IsZero() && f.isReturning(nodes, self, now.Sub(p.listedAt)) {
			p.lastDown = p.listedAt
		}
		isServing := !isCutOff && f.peers.Serves(nodes[i].id)
		switch {
		case isServing && now.Sub(p.lastDown) >= returnAfter:
			steady = append(steady, i)
			fallthrough
		case isServing:
			// The first node of a new cluster learns about the others before it hears from them. That must not count
			// as its own outage. So this node records that it has served only once the map has more than two nodes.
			serving = append(serving, i)
			p.hasServed = p.hasServed || i != self || len(nodes) > 2
		case p.hasServed && (!isCutOff || i == self):
			p.lastDown = now
		}
		history[nodes[i].id] = p
		if isCutOff && i != self {
			others = append(others, i)
		}
	}
	f.history = history
	f.allSteady = len(steady) == len(nodes)
	for _, candidates := range [][]int{steady, serving, others} {
		if len(candidates) > 0 {
			return candidates
		}
	}
	return []int{self}
}

// isOnlyVoter reports whether a cluster has groups besides the config group, and no voter on any other node.
func isOnlyVoter(m *shardmap.Map, node raft.NodeID) bool {
	isOtherVoter := func(member shardmap.Member) bool { return member.Node != node && !member.Learner }
	hasOtherVoter := func(g shardmap.Group) bool { return slices.ContainsFunc(g.Members, isOtherVoter) }
	return m != nil && len(m.Groups) > 1 && !slices.ContainsFunc(m.Groups, hasOtherVoter)
}

// isReturning reports whether this node has just restarted, and the other nodes have seen that it was down. They then send
// no clients to it yet. It must do the same, because clients add up the replies of the nodes that any of them lists.
func (f *Finder) isReturning(nodes []listedNode, self int, ownUptime time.Duration) bool {
	peers, hasRestarted := f.peers.(RestartedPeers)
	if !hasRestarted || ownUptime >= returnAfter {
		return false
	}
	witnesses := 0
	for i, n := range nodes {
		if i != self && f.peers.Serves(n.id) && peers.Uptime(n.id) >= ownUptime+returnAfter+startMargin {
			witnesses++
		}
	}
	// A node that has lost contact with several others holds back none of them, so a single witness is not enough then.
	return witnesses > 0 && witnesses >= min(2, len(nodes)-1)
}

// RunID returns a node's ID as 40 hex digits, as in Redis.
func RunID(cluster string, node uint64) string {
	digits := strings.ReplaceAll(cluster, "-", "")
	return fmt.Sprintf("%024.24s%016x", digits, node)
}
