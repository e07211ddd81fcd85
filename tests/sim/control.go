package sim

import (
	"slices"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/logstore"
	"github.com/flotilla-kv/flotilla/raft/multiraft"
	"github.com/flotilla-kv/flotilla/shardctrler"
	"github.com/flotilla-kv/flotilla/shardctrler/ctrltest"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// This file replaces the loops of package node and of the Controller, which use
// goroutines and gRPC. It registers nodes, distributes the map, starts and
// removes replicas, and runs the reconciler.

const (
	controlEvery = 100 * time.Millisecond
	reportEvery  = time.Second
	askTimeout   = time.Second
	clusterID    = "simulated"
)

// control holds the node's control plane state.
type control struct {
	// machine is the state machine of the local config group replica, or nil if the node has none.
	machine *shardctrler.Machine
	// shardMap is nil until the node has learned a map.
	shardMap *shardmap.Map
	// nextRegister is the earliest time of the next attempt to register.
	nextRegister time.Duration
	// leaderTerm is set while this node leads the config group.
	leaderTerm *leaderTerm
	// leaderHints holds the leader changes that the node has seen and not yet passed to the reconciler.
	leaderHints map[raft.GroupID]raft.NodeID
}

// leaderTerm is the state of the config group's leader for one term.
type leaderTerm struct {
	term       raft.Term
	machine    *shardctrler.Machine
	reconciler *shardctrler.Reconciler
	// barrierPending is true until the term's first read index has completed. Until then the state may lack committed
	// entries.
	barrierPending bool
	// pendingCommands counts the proposed commands that have no result yet.
	pendingCommands   int
	lastReportRequest time.Duration
	// lastUpgradeAttempt is the time of the last attempt to complete an upgrade.
	lastUpgradeAttempt time.Duration
	// reports holds the latest report of each node.
	reports []*flotillav1.NodeReport
	results []shardctrler.SendResult
}

// bootstrap creates the cluster. The first node initializes it, and the others start a little
// later.
func (w *world) bootstrap() {
	for range w.profile.nodes {
		n := w.newNode()
		if n.num == 1 {
			n.initCluster()
			continue
		}
		w.after(w.upTo(300*time.Millisecond), n.start)
	}
	for i := range w.profile.clients {
		w.newClient(i)
	}
	w.every(func() time.Duration { return 100 * time.Millisecond }, w.phaseTurn)
}

// initCluster does what "flotilla init" does at the first node.
func (n *node) initCluster() {
	store, err := n.log.Open()
	if err != nil {
		n.w.fail("Assertion", "cannot open the first node's log: %v", err)
		return
	}
	n.filesLevel = max(protocol.Serving, n.w.rollout.level)
	key := raft.ReplicaKey{Group: raft.ConfigGroup, Replica: 1}
	firstMembership := raft.Membership{Epoch: 1, Voters: []raft.Member{{Replica: 1, Node: 1}}}
	err = store.Create(key, firstMembership)
	if err == nil {
		err = store.SetIdentity(logstore.Identity{ClusterID: clusterID, Node: 1})
	}
	if err != nil {
		n.w.fail("Assertion", "cannot create the first node: %v", err)
	}
	store.Close()
	n.start()
	n.initialise()
}

// initialise proposes Init until the cluster exists.
func (n *node) initialise() {
	p := &n.w.profile
	command := ctrltest.Init{ClusterID: clusterID, Shards: uint64(p.shards), Replicas: uint64(p.replicas), Groups: uint64(p.groups),
		ReplaceAfter: uint64(p.replaceAfter.Milliseconds()), First: n.registration(), Level: n.w.rollout.level}
	n.host.ProposeUrgent(raft.ConfigGroup, ctrltest.EncodeCommand(command), func(multiraft.Result) {})
	n.schedule(100*time.Millisecond, func() {
		if n.control.machine == nil || !n.control.machine.State().Initialised() {
			n.initialise()
		}
	})
}

func (n *node) registration() shardctrler.Registration {
	r := shardctrler.Registration{RandomID: n.randomID, Name: n.name, Addr: n.addr}
	if !n.omitsZone {
		r.Zone = n.zone()
	}
	return r
}

// zone returns the node's zone. A third of the runs have no zones, a third have two, and a third
// have three.
func (n *node) zone() string {
	zones := []int{0, 2, 3}[n.w.options.Seed%3]
	if zones == 0 {
		return ""
	}
	return string(rune('a' + n.num%zones))
}

// send simulates a message to peer. It runs the function handle there, if the message arrives while peer is up. That
// function must not modify shared data.
func (n *node) send(peer *node, handle func()) {
	if n == peer {
		n.schedule(0, func() { handle(); n.runUntilIdle() })
		return
	}
	for _, d := range n.w.network.datagramDelays(endpoint(n.num), endpoint(peer.num)) {
		n.w.after(d, func() {
			if peer.up() {
				peer.schedule(0, func() { handle(); peer.runUntilIdle() })
			}
		})
	}
}

// controlTurn is one turn of the node's control loop.
func (n *node) controlTurn() {
	if n.host == nil {
		n.register()
		return
	}
	n.learnMap()
	n.syncReplicas()
	n.reconcile()
	n.runUntilIdle()
}

// register asks a random node to assign this node an ID.
func (n *node) register() {
	w := n.w
	if w.now < n.control.nextRegister {
		return
	}
	peer := w.anyUp()
	// In a large cluster a random choice would rarely find the leader.
	if w.hardware != nil {
		if i := slices.IndexFunc(w.nodes, func(o *node) bool { return o.up() && o.leadsConfigGroup() }); i >= 0 {
			peer = w.nodes[i]
		}
	}
	if peer == n || peer.id == 0 {
		return
	}
	n.control.nextRegister = w.now + askTimeout/3
	proc, greeting := n.process, n.greeting()
	n.send(peer, func() {
		peer.registerHere(n.registration(), greeting.Node, func(id raft.NodeID, level uint32) {
			peer.send(n, func() {
				if n.process == proc && n.host == nil && n.levels.Prepare(level) == nil {
					n.saveIdentity(id)
				}
			})
		})
	})
}

// registerHere proposes a registration, if this node leads the config group.
func (n *node) registerHere(r shardctrler.Registration, sender protocol.Node, respond func(id raft.NodeID, level uint32)) {
	if n.host == nil || !n.leadsConfigGroup() || protocol.Check(n.greeting().Node, sender) != nil {
		return
	}
	command := ctrltest.Register{Registration: r, Highest: sender.Current}
	n.host.ProposeUrgent(raft.ConfigGroup, ctrltest.EncodeCommand(command), func(res multiraft.Result) {
		if registered, ok := res.Value.(ctrltest.Registered); ok && res.Err == nil {
			respond(registered.Node, n.control.machine.State().Level)
		}
	})
}

// saveIdentity stores the ID that the node got at its registration, and opens the host.
func (n *node) saveIdentity(id raft.NodeID) {
	if err := n.store.SetIdentity(logstore.Identity{ClusterID: clusterID, Node: id}); err != nil {
		n.w.fail("Assertion", "node %d cannot record its identity: %v", n.num, err)
		return
	}
	n.id = id
	n.w.note("registered", n.num, uint64(id), 0, nil)
	n.openHost()
}

// learnMap takes the map from the local replica of the config group if that is up
// to date, and otherwise asks another node. Occasionally it asks anyway, like a
// node that learns of a newer map, because the local replica may have missed its
// own removal.
func (n *node) learnMap() {
	if m := n.control.machine; m != nil && m.State().Initialised() && !n.w.chance(5) {
		if s, ok := n.host.Status(raft.ConfigGroup); ok && s.Leader.Node != 0 && s.Applied >= s.Commit && !s.Suspect {
			n.control.mergeMap(m.Map())
			return
		}
	}
	peer := n.w.anyUp()
	if peer == n {
		return
	}
	proc := n.process
	n.send(peer, func() {
		m := peer.control.shardMap
		peer.send(n, func() {
			if n.process == proc {
				n.control.mergeMap(m)
			}
		})
	})
}

func (ctl *control) mergeMap(m *shardmap.Map) {
	if m != nil {
		ctl.shardMap = shardmap.Merge(ctl.shardMap, m)
	}
}

// syncReplicas starts the replicas that the map assigns to this node, and deletes those that were
// removed.
func (n *node) syncReplicas() {
	m := n.control.shardMap
	removed := n.removedReplicas
	n.removedReplicas = nil
	for _, key := range removed {
		n.remove(key)
	}
	if m == nil {
		return
	}
	n.followLevel(m)
	assigned := make(map[raft.ReplicaKey]bool)
	for key := range m.Replicas(n.id) {
		assigned[key] = true
		if s, running := n.host.Status(key.Group); running && s.Key == key {
			continue
		}
		g, _ := m.Group(key.Group)
		n.startReplica(key, g.First(key.Replica), g.Preferred)
	}
	for _, s := range n.host.Statuses() {
		if !assigned[s.Key] {
			n.askRemoved(s.Key)
		}
	}
}

// askRemoved is called for a replica that the shard map does not list. It asks the config group, with a linearizable
// read, whether the replica was removed, and deletes it if so.
func (n *node) askRemoved(key raft.ReplicaKey) {
	peer := n.w.anyUp()
	proc := n.process
	n.send(peer, func() {
		if peer.host == nil || peer.control.machine == nil {
			return
		}
		machine := peer.control.machine
		peer.host.ReadIndex(raft.ConfigGroup, multiraft.ReadOptions{Follower: true}, func(_ raft.Index, err error) {
			if removed, _ := machine.State().Removed(key); err == nil && removed {
				peer.send(n, func() {
					if n.process == proc {
						n.remove(key)
					}
				})
			}
		})
	})
}

func (n *node) remove(key raft.ReplicaKey) {
	if err := n.host.Remove(key); err == nil {
		n.kv.RemoveGroup(key)
		n.w.note("removed", n.num, uint64(key.Group), uint64(key.Replica), nil)
	}
}

// leaderChanged is called by the host when a group's leader changes.
func (n *node) leaderChanged(c multiraft.LeaderChange) {
	w := n.w
	if !n.up() {
		return
	}
	w.raft.leaderChanged(n, c)
	if n.host.SlowDisk() && c.Role != raft.Leader && c.Leader.Node != 0 {
		n.kv.Redirect(c.Group)
	}
	if c.Role == raft.Leader && w.phase == phaseFaulty && w.chance(w.profile.leaderCrashPercent) {
		proc := n.process
		w.after(w.upTo(w.profile.syncTimeMax+2*w.profile.delay), func() {
			if n.process == proc {
				n.crash()
				n.scheduleRestart()
			}
		})
	}
	if n.control.leaderHints == nil {
		n.control.leaderHints = make(map[raft.GroupID]raft.NodeID)
	}
	n.control.leaderHints[c.Group] = c.Leader.Node
	w.note("leader", n.num, uint64(c.Group), uint64(c.Term), func() string { return "node " + endpointName(int(c.Leader.Node)) + " " + c.Role.String() })
}

// leadsConfigGroup reports whether this node leads the config group.
func (n *node) leadsConfigGroup() bool {
	if !n.up() || n.host == nil {
		return false
	}
	leader, _, known := n.host.Leader(raft.ConfigGroup)
	if !known || leader.Node != n.id || n.control.machine == nil {
		return false
	}
	s, _ := n.host.Status(raft.ConfigGroup)
	return s.Damage != raft.Halted
}

// reconcile runs a turn of the reconciler, as the Controller's loop does.
func (n *node) reconcile() {
	if !n.leadsConfigGroup() {
		n.control.leaderTerm = nil
		return
	}
	_, term, _ := n.host.Leader(raft.ConfigGroup)
	leadership := n.control.leaderTerm
	if leadership == nil || leadership.term != term || leadership.machine != n.control.machine {
		leadership = &leaderTerm{term: term, machine: n.control.machine, reconciler: shardctrler.NewReconciler(), barrierPending: true}
		n.control.leaderTerm = leadership
		n.host.ReadIndex(raft.ConfigGroup, multiraft.ReadOptions{Follower: true}, func(_ raft.Index, err error) {
			leadership.barrierPending = false
			if err != nil && n.up() {
				n.control.leaderTerm = nil
			}
		})
		return
	}
	state := leadership.machine.State()
	status, ok := shardctrler.OverMultiraft(n.host).Status(raft.ConfigGroup)
	if leadership.barrierPending || leadership.pendingCommands > 0 || !ok || !state.Initialised() {
		return
	}
	n.askReports(leadership)
	n.completeUpgrade(leadership, state)
	in := shardctrler.TurnInput{
		Now: n.clock(), State: state, Self: n.id, Config: status, Alive: n.Alive,
		Reports: leadership.reports, Results: leadership.results, Hints: n.control.takeHints(state),
	}
	if n.w.hardware != nil {
		in.CopiesMax = n.w.hardware.copiesMax
	}
	out := leadership.reconciler.Turn(in)
	leadership.results = nil
	for _, s := range out.Sends {
		n.execute(leadership, s)
	}
	for _, c := range out.Commands {
		leadership.pendingCommands++
		n.host.ProposeUrgent(raft.ConfigGroup, ctrltest.EncodeCommand(c), func(multiraft.Result) { leadership.pendingCommands-- })
	}
}

func (ctl *control) takeHints(s *shardctrler.State) (hints []shardctrler.LeaderHint) {
	groupIDs := make([]raft.GroupID, 0, len(ctl.leaderHints))
	for g := range ctl.leaderHints {
		groupIDs = append(groupIDs, g)
	}
	slices.Sort(groupIDs)
	for _, g := range groupIDs {
		if node := ctl.leaderHints[g]; node != 0 {
			hints = append(hints, shardctrler.LeaderHint{Group: g, Node: node})
		}
	}
	clear(ctl.leaderHints)
	return hints
}

// execute makes one attempt to execute an operation at the node that is responsible for it.
func (n *node) execute(leadership *leaderTerm, s shardctrler.Send) {
	w := n.w
	answered := false
	finish := func(answer *flotillav1.ExecuteResponse, err error) {
		if !answered {
			answered = true
			leadership.results = append(leadership.results, s.Result(answer, err))
		}
	}
	w.note("carry", n.num, s.Request.OperationId, uint64(s.To), nil)
	w.after(2*askTimeout, func() { finish(nil, errCutOff) })
	peer := w.find(s.To)
	if peer == nil {
		return
	}
	n.send(peer, func() {
		if peer.host == nil {
			return
		}
		shardctrler.CarryOut(shardctrler.OverMultiraft(peer.host), peer.kv, s.Request, func(answer *flotillav1.ExecuteResponse, err error) {
			if peer.up() {
				peer.send(n, func() { finish(answer, err) })
			}
		})
	})
}

// askReports regularly asks every node for its report.
func (n *node) askReports(leadership *leaderTerm) {
	w := n.w
	if w.now-leadership.lastReportRequest < reportEvery && leadership.lastReportRequest != 0 {
		return
	}
	leadership.lastReportRequest = w.now
	for _, peer := range w.nodes {
		if peer.id == 0 || peer.wiped {
			continue
		}
		n.send(peer, func() {
			if peer.host == nil {
				return
			}
			report := shardctrler.Report(peer.id, shardctrler.OverMultiraft(peer.host), peer.kv, new(flotillav1.GetNodeReportRequest))
			report.Ready = true
			if w.hardware == nil || !w.hardware.hidesCrashes {
				report.Failures = peer.failures()
			}
			if w.hardware != nil && peer.control.shardMap != nil {
				w.hardware.fillReport(peer, report)
			}
			report.Protocol = peer.levels.Highest()
			report.Level = peer.levels.Prepared()
			report.Links = peer.roundTrips.Report(peer.clock(), 0 /* totalBytes */)
			peer.send(n, func() { leadership.reports = newestReports(leadership.reports, report) })
		})
	}
}

// failures returns the node's crashes for its report.
func (n *node) failures() (failures []*flotillav1.NodeFailure) {
	for i, crashedAt := range n.crashes {
		failures = append(failures, &flotillav1.NodeFailure{Number: uint64(i + 1), AgeMs: (n.w.now - crashedAt).Milliseconds(), Cause: "a crash"})
	}
	return failures
}

func newestReports(reports []*flotillav1.NodeReport, latest *flotillav1.NodeReport) []*flotillav1.NodeReport {
	reports = slices.DeleteFunc(slices.Clone(reports), func(r *flotillav1.NodeReport) bool { return r.NodeId == latest.NodeId })
	return append(reports, latest)
}
