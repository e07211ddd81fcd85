package shardctrler

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"reflect"
	"slices"
	"sync"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/test/bufconn"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// fakeCluster simulates nodes with perfect consensus on machines that can crash. The config group has a single log,
// which all its replicas apply. Every other group has only a membership, a leader among the live nodes, and its
// shards. The cluster runs in a synctest bubble, and gRPC runs over bufconn.
type fakeCluster struct {
	// Each node has this disk, and each group this size. They must be set before the first node is added.
	diskFree, diskTotal uint64
	groupSize           *flotillav1.GroupSize
	// If isLoaded is true, each shard has a few reads, and all nodes are 75 % busy for 20 seconds after a step of a move.
	// That is how long the samples of a real node can show it.
	isLoaded bool

	t *testing.T
	// latency delays each message of a stream. It must be set before any stream starts.
	latency time.Duration
	// callDelay returns how long a unary call is delayed. It may be nil.
	callDelay func() time.Duration
	// meet is passed to each node as Options.Meet.
	meet func(context.Context) ([]Peer, []string)
	// shouldCrash, if set, is called before and after each proposal to the config group. If it returns true, the
	// proposing node crashes at that point.
	shouldCrash func(proposal int, applied bool) bool

	// mu guards the fields below.
	mu        sync.Mutex
	log       [][]byte
	proposals int
	groups    map[raft.GroupID]*fakeGroup
	// nodes is keyed by address.
	nodes map[string]*fakeNode
	// stallMoves makes all moves stop progressing.
	stallMoves bool
	// movedAt is the time of the last step of a move.
	movedAt time.Time
	// spoil, if set, replaces each proposal to the config group.
	spoil  func(command []byte) []byte
	closed bool
	// heldBackGroup is a group that stays at protocol.Serving.
	heldBackGroup raft.GroupID
	goroutines    sync.WaitGroup
}

type fakeGroup struct {
	id         raft.GroupID
	membership raft.Membership
	preferred  raft.NodeID
	leader     raft.NodeID
	term       raft.Term
	electing   bool
	// shards holds the group's shards. It is nil until the group's Birth.
	shards []shardmap.ShardID
	// births counts the Birth calls that had an effect.
	births  int
	imports map[shardmap.ShardID]*fakeImport
}

// fakeImport is a move into a group. Each call of Import advances it by one phase.
type fakeImport struct {
	number uint64
	order  *flotillav1.ImportShard
	// phase is an index into fakePhases.
	phase    int
	endPhase string
}

// nothingToReport has the methods of Home, Host and Shards that no fake needs to vary.
type nothingToReport struct{}

func (nothingToReport) Readiness() (bool, []*flotillav1.Wait)            { return true, nil }
func (nothingToReport) Links() *flotillav1.Links                         { return nil }
func (nothingToReport) SetCampaignsLast(bool)                            {}
func (nothingToReport) Clock() int64                                     { return time.Now().UnixMilli() }
func (nothingToReport) Snapshots() []*flotillav1.SnapshotProgress        { return nil }
func (nothingToReport) Closure(raft.GroupID) *flotillav1.Closure         { return nil }
func (nothingToReport) BackedUp(raft.GroupID) int64                      { return 0 }
func (nothingToReport) CountKeys([]raft.GroupID) []*flotillav1.GroupKeys { return nil }
func (nothingToReport) FollowerLoads(bool) []*flotillav1.GroupLoad       { return nil }

// fakeNode is one process with its data directory.
type fakeNode struct {
	nothingToReport
	cluster *fakeCluster
	addr    string
	reg     topology.Registration

	// The following fields are guarded by cluster.mu.
	alive bool
	// killed is true if the node is about to crash.
	killed       bool
	ctrl         *Controller
	server       *grpc.Server
	listener     *bufconn.Listener
	conns        map[string]*grpc.ClientConn
	machine      *Machine
	appliedCount int
	stopped      chan struct{}

	// highestLevel is the highest feature level that the node's build supports.
	highestLevel uint32
	// onPrepare is called before the node's files are prepared for a level. It may be nil.
	onPrepare func(uint32) error

	// foundCalls counts the calls of Found.
	foundCalls int
	// onFound is called at the end of Found. It may be nil.
	onFound func()
	// seesOnlyMembers hides the nodes without a cluster from this node's gossip.
	seesOnlyMembers bool
	// isLagging makes the node's replica of the config group apply entries only during a Barrier.
	isLagging bool
	// formerAddr is an outdated address that gossip still lists for the node, or empty. Nothing responds there.
	formerAddr string
	// lastChanges holds the statuses at the last call of Changes.
	lastChanges map[raft.GroupID]GroupStatus
	// isSevered cuts the node off from the config group without the node noticing.
	isSevered bool

	// The following fields are the node's disk, and survive a crash.
	identity Identity
	hosted   map[raft.GroupID]raft.ReplicaID
	lastMap  []byte
	// prepared is the feature level that the node's files are prepared for.
	prepared uint32
}

const fakeElection = 100 * time.Millisecond

func newFakeCluster(t *testing.T) *fakeCluster {
	return &fakeCluster{t: t, groups: make(map[raft.GroupID]*fakeGroup), nodes: make(map[string]*fakeNode)}
}

func (f *fakeCluster) lookup(addr string) *fakeNode {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.nodes[addr]
}

// add creates a node with an empty data directory and starts it.
func (f *fakeCluster) add(name, zone string) *fakeNode {
	return f.addRelease(name, zone, protocol.Highest)
}

// addRelease is like add, for a build that supports feature levels up to highest.
func (f *fakeCluster) addRelease(name, zone string, highest uint32) *fakeNode {
	n := &fakeNode{cluster: f, highestLevel: highest, prepared: min(highest, protocol.Serving), addr: name + ":7000", hosted: make(map[raft.GroupID]raft.ReplicaID),
		reg: topology.Registration{RandomID: "random-" + name, Name: name, Zone: zone, Addr: name + ":7000"}}
	f.mu.Lock()
	f.nodes[n.addr] = n
	f.mu.Unlock()
	n.start()
	return n
}

func (n *fakeNode) start() {
	f := n.cluster
	logger := slog.New(slog.DiscardHandler)
	if os.Getenv("FLOTILLA_TEST_LOG") != "" {
		logger = slog.New(slog.NewTextHandler(os.Stderr, nil)).With("at", n.reg.Name)
	}
	levels := protocol.NewLevels(n.highestLevel, n.prepared, n.prepare)
	ctrl := New(Options{Levels: levels, Registration: n.reg, Home: n, Shards: n, Peers: n, Meet: f.meet, Dial: n.dial, Alive: f.isAlive,
		LastMap: n.lastMap, Logger: logger, Vitals: f.vitals,
		Disk:    func() (free, total uint64) { return f.diskFree, f.diskTotal },
		SaveMap: func(b []byte) error { f.mu.Lock(); defer f.mu.Unlock(); n.lastMap = b; return nil }})
	listener := bufconn.Listen(1 << 20)
	server := grpc.NewServer(ctrl.ServerOptions()...)
	flotillav1.RegisterClusterServer(server, ctrl)
	flotillav1.RegisterFoundingServer(server, ctrl.Founding())
	flotillav1.RegisterUpgradesServer(server, ctrl.Upgrades())
	flotillav1.RegisterSettingsServer(server, ctrl.Settings())
	f.mu.Lock()
	// The cluster may have been closed since the method kill checked that. Nothing would then stop this node.
	if f.closed {
		f.mu.Unlock()
		server.Stop()
		ctrl.Close()
		return
	}
	n.killed = false
	n.lastChanges = nil
	n.alive = true
	n.ctrl, n.server, n.listener = ctrl, server, listener
	n.conns = make(map[string]*grpc.ClientConn)
	n.machine, n.appliedCount = nil, 0
	n.stopped = make(chan struct{})
	if _, ok := n.hosted[raft.ConfigGroup]; ok {
		n.startMachine()
	}
	identity, stopped := n.identity, n.stopped
	f.mu.Unlock()
	if identity.Node != 0 {
		ctrl.Attach(identity, n)
	}
	f.goroutines.Add(2)
	go func() { defer f.goroutines.Done(); server.Serve(listener) }()
	go func() { defer f.goroutines.Done(); n.follow(ctrl, stopped) }()
	ctrl.Start()
	f.notifyAll()
}

// prepare writes the feature level into the node's files.
func (n *fakeNode) prepare(level uint32) error {
	n.cluster.mu.Lock()
	hook := n.onPrepare
	n.cluster.mu.Unlock()
	if hook != nil {
		if err := hook(level); err != nil {
			return err
		}
	}
	n.cluster.mu.Lock()
	defer n.cluster.mu.Unlock()
	n.prepared = level
	return nil
}

// startMachine starts a replica of the config group. The caller must hold cluster.mu.
func (n *fakeNode) startMachine() {
	n.machine, n.appliedCount = n.ctrl.newMachine(), 0
	n.catchUp()
}

// crash ends the process.
func (n *fakeNode) crash() {
	f := n.cluster
	f.mu.Lock()
	if !n.alive {
		f.mu.Unlock()
		return
	}
	n.alive = false
	close(n.stopped)
	ctrl, server, conns := n.ctrl, n.server, n.conns
	for _, g := range f.groups {
		if g.leader == n.identity.Node {
			g.leader = 0
		}
	}
	f.mu.Unlock()
	server.Stop()
	ctrl.Close()
	for _, c := range conns {
		c.Close()
	}
	f.notifyAll()
}

func (f *fakeCluster) close() {
	f.mu.Lock()
	f.closed = true
	var nodes []*fakeNode
	for _, n := range f.nodes {
		nodes = append(nodes, n)
	}
	f.mu.Unlock()
	for _, n := range nodes {
		n.crash()
	}
	f.goroutines.Wait()
}

// follow starts the replicas that the map assigns, as a node does.
func (n *fakeNode) follow(ctrl *Controller, stopped chan struct{}) {
	for {
		changed := ctrl.Maps().Changed()
		if m := ctrl.Maps().Current(); m != nil {
			n.startReplicas(m)
		}
		select {
		case <-changed:
		case <-stopped:
			return
		}
	}
}

func (n *fakeNode) startReplicas(m *shardmap.Map) {
	f := n.cluster
	f.mu.Lock()
	if !n.alive {
		f.mu.Unlock()
		return
	}
	for key := range m.Replicas(n.identity.Node) {
		if n.hosted[key.Group] == key.Replica {
			continue
		}
		n.hosted[key.Group] = key.Replica
		if f.groups[key.Group] == nil {
			g, _ := m.Group(key.Group)
			f.groups[key.Group] = &fakeGroup{id: key.Group, membership: g.First(key.Replica), preferred: g.Preferred}
		}
		if key.Group == raft.ConfigGroup {
			n.startMachine()
		}
	}
	f.mu.Unlock()
	f.notifyAll()
}

// notifyAll starts an election in each group that has a majority but no leader, and notifies all controllers.
func (f *fakeCluster) notifyAll() {
	f.mu.Lock()
	for _, g := range f.groups {
		if g.leader == 0 && !g.electing && f.candidate(g) != 0 {
			g.electing = true
			f.goroutines.Add(1)
			go func() { defer f.goroutines.Done(); time.Sleep(fakeElection); f.elect(g) }()
		}
	}
	var ctrls []*Controller
	for _, n := range f.nodes {
		if n.alive {
			ctrls = append(ctrls, n.ctrl)
			n.catchUp()
		}
	}
	f.mu.Unlock()
	for _, c := range ctrls {
		c.PeersChanged()
	}
}

func (f *fakeCluster) elect(g *fakeGroup) {
	f.mu.Lock()
	g.electing = false
	if g.leader == 0 {
		if g.leader = f.candidate(g); g.leader != 0 {
			g.term++
		}
	}
	f.mu.Unlock()
	f.notifyAll()
}

// candidate returns the node that would be elected: the preferred node, or else the first live voter. It returns 0
// if there is no majority.
func (f *fakeCluster) candidate(g *fakeGroup) raft.NodeID {
	var live []raft.NodeID
	for _, m := range g.membership.Voters {
		if n := f.byID(m.Node); n != nil && n.alive && n.hosted[g.id] == m.Replica {
			live = append(live, m.Node)
		}
	}
	switch {
	case len(live)*2 <= len(g.membership.Voters):
		return 0
	case slices.Contains(live, g.preferred):
		return g.preferred
	}
	return live[0]
}

func (f *fakeCluster) byID(id raft.NodeID) *fakeNode {
	for _, n := range f.nodes {
		if n.identity.Node == id {
			return n
		}
	}
	return nil
}

func (f *fakeCluster) isAlive(id raft.NodeID) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	n := f.byID(id)
	return n != nil && n.alive
}

// catchUp applies the outstanding entries to this node's replica of the config group.
func (n *fakeNode) catchUp() {
	g := n.cluster.groups[raft.ConfigGroup]
	if n.machine == nil || g == nil || n.isLagging || n.isSevered || !n.isMember(g) {
		return
	}
	for ; n.appliedCount < len(n.cluster.log); n.appliedCount++ {
		results := make([]any, 1)
		if err := n.machine.applyEntry(discardRecords{}, raft.Index(n.appliedCount+1), fakeNow(), [][]byte{n.cluster.log[n.appliedCount]}, results); err != nil {
			panic(err)
		}
		n.machine.publish()
	}
}

func (n *fakeNode) isMember(g *fakeGroup) bool {
	isThisNode := func(m raft.Member) bool { return m.Node == n.identity.Node }
	return slices.ContainsFunc(g.membership.Voters, isThisNode) || slices.ContainsFunc(g.membership.Learners, isThisNode)
}

// fakeNow returns the time stamp for all entries.
func fakeNow() int64 { return 1_700_000_000_000 }

type discardRecords struct{}

func (discardRecords) Set(_, _ []byte) {}
func (discardRecords) Delete(_ []byte) {}

// The following methods implement Home.

func (n *fakeNode) Found(_ context.Context, id Identity) (Host, error) {
	f := n.cluster
	f.mu.Lock()
	n.identity = id
	n.foundCalls++
	n.hosted[raft.ConfigGroup] = 1
	if f.groups[raft.ConfigGroup] == nil {
		f.groups[raft.ConfigGroup] = &fakeGroup{id: raft.ConfigGroup,
			membership: raft.Membership{Epoch: 1, Voters: []raft.Member{{Replica: 1, Node: id.Node}}}}
	}
	n.startMachine()
	f.mu.Unlock()
	f.notifyAll()
	if n.onFound != nil {
		n.onFound()
	}
	return n, nil
}

func (n *fakeNode) Adopt(_ context.Context, id Identity) (Host, error) {
	n.cluster.mu.Lock()
	defer n.cluster.mu.Unlock()
	n.identity = id
	return n, nil
}

// The following methods implement Host.

var errCrashed = errors.New("this node has crashed")

func (n *fakeNode) Propose(_ context.Context, command []byte) (any, error) {
	f := n.cluster
	f.mu.Lock()
	g := f.groups[raft.ConfigGroup]
	if !n.alive || n.killed || g.leader != n.identity.Node {
		leader := g.leader
		f.mu.Unlock()
		return nil, &notLeaderError{Group: raft.ConfigGroup, Leader: leader}
	}
	number := f.proposals
	f.proposals++
	shouldCrash := f.shouldCrash
	if shouldCrash != nil && shouldCrash(number, false /* applied */) {
		f.mu.Unlock()
		f.kill(n)
		return nil, errCrashed
	}
	if f.spoil != nil {
		command = f.spoil(command)
	}
	f.log = append(f.log, command)
	results := make([]any, 1)
	n.appliedCount++
	if err := n.machine.applyEntry(discardRecords{}, raft.Index(n.appliedCount), fakeNow(), [][]byte{command}, results); err != nil {
		panic(err)
	}
	n.machine.publish()
	for _, other := range f.nodes {
		if other.alive && other != n {
			other.catchUp()
		}
	}
	f.mu.Unlock()
	if shouldCrash != nil && shouldCrash(number, true /* applied */) {
		f.kill(n)
		return nil, errCrashed
	}
	return results[0], nil
}

// kill crashes a node in the background, and restarts it a little later. The node's own goroutines may call it.
func (f *fakeCluster) kill(n *fakeNode) {
	f.mu.Lock()
	killed := n.killed
	n.killed = true
	f.mu.Unlock()
	if killed {
		return
	}
	f.goroutines.Add(1)
	go func() {
		defer f.goroutines.Done()
		n.crash()
		time.Sleep(3 * fakeElection)
		if !f.isClosed() {
			n.start()
		}
	}()
}

func (f *fakeCluster) isClosed() bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.closed
}

func (n *fakeNode) Barrier(ctx context.Context) error {
	n.cluster.mu.Lock()
	if n.isSevered {
		n.cluster.mu.Unlock()
		<-ctx.Done()
		return ctx.Err()
	}
	defer n.cluster.mu.Unlock()
	g := n.cluster.groups[raft.ConfigGroup]
	if !n.alive || g.leader == 0 || !n.isMember(g) {
		return &notLeaderError{Group: raft.ConfigGroup}
	}
	lags := n.isLagging
	n.isLagging = false
	n.catchUp()
	n.isLagging = lags
	return nil
}

func (n *fakeNode) Leader(id raft.GroupID) (raft.Member, raft.Term, bool) {
	st, ok := n.Status(id)
	return st.Leader, st.Term, ok && st.Leader.Node != 0
}

func (n *fakeNode) Status(id raft.GroupID) (GroupStatus, bool) {
	n.cluster.mu.Lock()
	defer n.cluster.mu.Unlock()
	return n.status(id)
}

func (n *fakeNode) status(id raft.GroupID) (GroupStatus, bool) {
	g := n.cluster.groups[id]
	replica, hosted := n.hosted[id]
	if !n.alive || g == nil || !hosted {
		return GroupStatus{}, false
	}
	st := GroupStatus{Group: id, Self: replica, Term: g.term, Membership: g.membership, Lag: make(map[raft.ReplicaID]int64)}
	if !n.isMember(g) {
		st.Membership = raft.Membership{}
		return st, true
	}
	st.CaughtUp = id != raft.ConfigGroup || n.appliedCount == len(n.cluster.log) || n.isSevered
	st.IsLeader = g.leader != 0 && g.leader == n.identity.Node
	for _, m := range append(slices.Clone(g.membership.Voters), g.membership.Learners...) {
		if m.Node == g.leader {
			st.Leader = m
		}
		if other := n.cluster.byID(m.Node); other != nil && other.alive && other.hosted[id] == m.Replica {
			st.Lag[m.Replica] = 0
		}
	}
	return st, true
}

func (n *fakeNode) Statuses() []GroupStatus {
	n.cluster.mu.Lock()
	defer n.cluster.mu.Unlock()
	var statuses []GroupStatus
	for id := range n.cluster.groups {
		if st, ok := n.status(id); ok {
			statuses = append(statuses, st)
		}
	}
	return statuses
}

// Changes returns the groups whose status differs from the last call. On node 1 it always fails, as it does on a
// node with a stuck worker.
func (n *fakeNode) Changes(all bool) (c Changes, ok bool) {
	statuses := n.Statuses()
	n.cluster.mu.Lock()
	defer n.cluster.mu.Unlock()
	if n.identity.Node == 1 {
		return Changes{}, false
	}
	if !all && n.lastChanges == nil {
		return Changes{}, false
	}
	before := n.lastChanges
	n.lastChanges = make(map[raft.GroupID]GroupStatus)
	for _, st := range statuses {
		n.lastChanges[st.Group] = st
		switch {
		case !all && reflect.DeepEqual(before[st.Group], st) && len(n.cluster.groups[st.Group].imports) == 0:
			// Nothing has changed. A group with a move always counts as changed, because a move writes entries.
		case st.IsLeader:
			c.Led = append(c.Led, st)
		default:
			c.Others = append(c.Others, st.Group)
		}
	}
	for id := range before {
		if _, exists := n.lastChanges[id]; !exists {
			c.Others = append(c.Others, id)
		}
	}
	c.Replicas = len(statuses)
	return c, true
}

func (n *fakeNode) Transfer(id raft.GroupID, target raft.ReplicaID) error {
	f := n.cluster
	f.mu.Lock()
	g := f.groups[id]
	for _, m := range g.membership.Voters {
		if other := f.byID(m.Node); m.Replica == target && other != nil && other.alive {
			g.leader = m.Node
			g.term++
		}
	}
	f.mu.Unlock()
	f.notifyAll()
	return nil
}

func (n *fakeNode) Recover(key raft.ReplicaKey, epoch uint64, floor raft.ReplicaID) error {
	f := n.cluster
	f.mu.Lock()
	g := f.groups[key.Group]
	g.membership = raft.Membership{Epoch: epoch, Voters: []raft.Member{{Replica: key.Replica, Node: n.identity.Node}}, Floor: floor}
	g.leader = n.identity.Node
	g.term++
	f.mu.Unlock()
	f.notifyAll()
	return nil
}

func (n *fakeNode) ChangeMembership(id raft.GroupID, epoch uint64, voters, learners []raft.Member, done func(error)) {
	done(n.changeMembership(id, epoch, voters, learners))
}

func (n *fakeNode) changeMembership(id raft.GroupID, epoch uint64, voters, learners []raft.Member) error {
	f := n.cluster
	f.mu.Lock()
	g := f.groups[id]
	if g.membership.Epoch != epoch || g.leader != n.identity.Node {
		f.mu.Unlock()
		return fmt.Errorf("epoch %d, the group is at %d", epoch, g.membership.Epoch)
	}
	next := raft.Membership{Epoch: epoch + 1, Voters: voters, Learners: learners}
	if !slices.Equal(voters, g.membership.Voters) {
		// A change of voters passes through a joint phase.
		next.Epoch = epoch + 2
	}
	g.membership = next
	if !slices.ContainsFunc(voters, func(m raft.Member) bool { return m.Node == g.leader }) {
		g.leader = 0
	}
	f.mu.Unlock()
	f.notifyAll()
	return nil
}

// The following methods implement Shards.

func (n *fakeNode) Birth(id raft.GroupID, shards []shardmap.ShardID, _ shardmap.Generation, done func(error)) {
	n.cluster.mu.Lock()
	if g := n.cluster.groups[id]; g.shards == nil {
		g.shards = append([]shardmap.ShardID{}, shards...)
		g.births++
	}
	n.cluster.mu.Unlock()
	done(nil)
}

func (n *fakeNode) Born(id raft.GroupID) bool {
	n.cluster.mu.Lock()
	defer n.cluster.mu.Unlock()
	return n.cluster.groups[id].shards != nil
}

var fakePhases = []string{"importing", "catching-up", "handing-off", "verifying", "done"}

func (n *fakeNode) Import(id raft.GroupID, number uint64, order *flotillav1.ImportShard, done func(*flotillav1.MoveReport, error)) {
	n.cluster.mu.Lock()
	g := n.cluster.groups[id]
	if g.imports == nil {
		g.imports = make(map[shardmap.ShardID]*fakeImport)
	}
	shard := shardmap.ShardID(order.GetShard())
	move := g.imports[shard]
	if move == nil || move.number < number {
		move = &fakeImport{number: number, order: order}
		g.imports[shard] = move
	}
	switch {
	case number < move.number:
		// The request is for an earlier move.
		n.cluster.mu.Unlock()
		done(nil, fmt.Errorf("shard %d has seen migration %d", shard, move.number))
		return
	case move.endPhase != "":
	case order.GetCancel() && fakePhases[move.phase] != phaseVerifying && fakePhases[move.phase] != phaseDone:
		move.endPhase = phaseCancelled
	case n.cluster.stallMoves:
	case move.phase < len(fakePhases)-1:
		move.phase++
		n.cluster.movedAt = time.Now()
		if fakePhases[move.phase] == phaseVerifying {
			from := n.cluster.groups[raft.GroupID(order.GetFromGroup())]
			from.shards = slices.DeleteFunc(from.shards, func(s shardmap.ShardID) bool { return s == shard })
			g.shards = append(g.shards, shard)
		}
	}
	report := move.report()
	n.cluster.mu.Unlock()
	done(report, nil)
}

func (move *fakeImport) report() *flotillav1.MoveReport {
	r := &flotillav1.MoveReport{Id: move.number, Shard: move.order.GetShard(), Phase: fakePhases[move.phase], BytesDone: 5, BytesTotal: 10, PauseUs: 900}
	if move.endPhase != "" {
		r.Phase = move.endPhase
	}
	return r
}

// Settle reports all shards of the group. A shard that the request assigns to another group is reported in the next
// generation, as if it had moved here since.
func (n *fakeNode) Settle(id raft.GroupID, _ uint64, order *flotillav1.Settle, done func([]*flotillav1.ShardStatus, error)) {
	n.cluster.mu.Lock()
	g := n.cluster.groups[id]
	for _, s := range order.GetAnew() {
		if shard := shardmap.ShardID(s); !slices.Contains(g.shards, shard) {
			g.shards = append(g.shards, shard)
		}
	}
	var statuses []*flotillav1.ShardStatus
	for _, s := range g.shards {
		generation := order.GetGenerations()[s]
		if order.GetGroups()[s] != uint64(id) {
			generation++
		}
		statuses = append(statuses, &flotillav1.ShardStatus{Shard: uint64(s), Group: uint64(id), Generation: generation, State: "owned"})
	}
	n.cluster.mu.Unlock()
	done(statuses, nil)
}

// GroupLevel returns the cluster's level, unless the group is held back.
func (n *fakeNode) GroupLevel(id raft.GroupID) uint32 {
	n.cluster.mu.Lock()
	isHeldBack := n.cluster.heldBackGroup == id
	n.cluster.mu.Unlock()
	if m := n.controller().Maps().Current(); m != nil && !isHeldBack {
		return m.Level
	}
	return protocol.Serving
}

// TxnWaits reports one transaction that waits for the first data group. For that group itself it reports none.
func (n *fakeNode) TxnWaits(id raft.GroupID) []*flotillav1.TxnWait {
	if id == raft.ConfigGroup+1 {
		return nil
	}
	return []*flotillav1.TxnWait{{Group: uint64(id), ForGroup: uint64(raft.ConfigGroup) + 1, Count: 1}}
}

func (n *fakeNode) Load(id raft.GroupID, _ raft.Term, _ bool) *flotillav1.GroupLoad {
	if !n.cluster.isLoaded {
		return nil
	}
	n.cluster.mu.Lock()
	defer n.cluster.mu.Unlock()
	load := &flotillav1.GroupLoad{Group: uint64(id), MeasuredMs: time.Hour.Milliseconds()}
	for _, shard := range slices.Sorted(slices.Values(n.cluster.groups[id].shards)) {
		load.Shards = append(load.Shards, &flotillav1.ShardLoad{Shard: uint64(shard), ReadsPerS: 2})
	}
	return load
}

func (f *fakeCluster) vitals() *flotillav1.Vitals {
	f.mu.Lock()
	defer f.mu.Unlock()
	if !f.isLoaded || time.Since(f.movedAt) > 20*time.Second {
		return nil
	}
	return &flotillav1.Vitals{BusyCores: 0.75}
}

func (n *fakeNode) Size(raft.GroupID) *flotillav1.GroupSize { return n.cluster.groupSize }

func (n *fakeNode) MoveReports(id raft.GroupID) []*flotillav1.MoveReport {
	n.cluster.mu.Lock()
	defer n.cluster.mu.Unlock()
	var reports []*flotillav1.MoveReport
	for _, move := range n.cluster.groups[id].imports {
		if r := move.report(); r.Phase != phaseDone && move.endPhase == "" {
			reports = append(reports, r)
		}
	}
	return reports
}

func (n *fakeNode) ShardStatuses(id raft.GroupID) []*flotillav1.ShardStatus {
	n.cluster.mu.Lock()
	defer n.cluster.mu.Unlock()
	var statuses []*flotillav1.ShardStatus
	for _, s := range n.cluster.groups[id].shards {
		statuses = append(statuses, &flotillav1.ShardStatus{Shard: uint64(s), Group: uint64(id), Generation: 1, State: "owned", Keys: 7, Bytes: 70})
	}
	return statuses
}

// Peers returns all live nodes, as perfect gossip would.
func (n *fakeNode) Peers() []Peer {
	n.cluster.mu.Lock()
	defer n.cluster.mu.Unlock()
	var peers []Peer
	for _, other := range n.cluster.nodes {
		if other.alive && !(n.seesOnlyMembers && other.identity.Node == 0) {
			if other.formerAddr != "" {
				peers = append(peers, Peer{Addr: other.formerAddr, ClusterID: other.identity.ClusterID, Node: other.identity.Node})
			}
			peers = append(peers, Peer{Addr: other.addr, ClusterID: other.identity.ClusterID, Node: other.identity.Node})
		}
	}
	slices.SortStableFunc(peers, func(a, b Peer) int { return cmp.Compare(a.Node, b.Node) })
	return peers
}

func (n *fakeNode) dial(addr string) (grpc.ClientConnInterface, error) {
	n.cluster.mu.Lock()
	defer n.cluster.mu.Unlock()
	if conn := n.conns[addr]; conn != nil {
		return conn, nil
	}
	conn, err := grpc.NewClient("passthrough:///"+addr, grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithStreamInterceptor(func(ctx context.Context, desc *grpc.StreamDesc, cc *grpc.ClientConn, method string, streamer grpc.Streamer, opts ...grpc.CallOption) (grpc.ClientStream, error) {
			stream, err := streamer(ctx, desc, cc, method, opts...)
			return delayedStream{stream, n.cluster}, err
		}),
		grpc.WithUnaryInterceptor(func(ctx context.Context, method string, req, reply any, cc *grpc.ClientConn, invoker grpc.UnaryInvoker, opts ...grpc.CallOption) error {
			if n.cluster.callDelay != nil {
				time.Sleep(n.cluster.callDelay())
			}
			return invoker(ctx, method, req, reply, cc, opts...)
		}),
		grpc.WithContextDialer(func(ctx context.Context, addr string) (net.Conn, error) {
			target := n.cluster.lookup(addr)
			if target == nil || !n.cluster.isUp(target) {
				return nil, errors.New("connection refused")
			}
			return target.listener.DialContext(ctx)
		}))
	if err == nil {
		n.conns[addr] = conn
	}
	return conn, err
}

// delayedStream delays each received message by the cluster's latency.
type delayedStream struct {
	grpc.ClientStream
	f *fakeCluster
}

func (s delayedStream) RecvMsg(m any) error {
	if err := s.ClientStream.RecvMsg(m); err != nil {
		return err
	}
	select {
	case <-time.After(s.f.latency):
		return nil
	case <-s.Context().Done():
		return s.Context().Err()
	}
}

func (f *fakeCluster) isUp(n *fakeNode) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return n.alive
}

// controller returns the node's current controller.
func (n *fakeNode) controller() *Controller {
	n.cluster.mu.Lock()
	defer n.cluster.mu.Unlock()
	return n.ctrl
}

// waitFor fails the test unless ok returns true within a limit of virtual time. It returns how long that took.
func waitFor(t *testing.T, what string, limit time.Duration, ok func() bool) time.Duration {
	t.Helper()
	began := time.Now()
	wait.Within(t, limit, func() error {
		if !ok() {
			return fmt.Errorf("still waiting for: %s", what)
		}
		return nil
	})
	return time.Since(began)
}

// leaderOf returns the node that leads a group.
func (f *fakeCluster) leaderOf(id raft.GroupID) raft.NodeID {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.groups[id].leader
}
