package shardctrler

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/phrase"
	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/internal/protocol/mapcodec"
	"github.com/flotilla-kv/flotilla/internal/protocol/waits"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/planner"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// These timeouts limit the wait for a node's report. A late report is ignored.
const (
	statusTimeout = 500 * time.Millisecond
	// busyTimeout applies instead while the node responds to pings. Without it, the busiest nodes would look dead to
	// operators, and the planner would not see the groups that most need relief.
	busyTimeout = 4 * time.Second
)

// GetNodeReport reports this node and the groups that it leads.
func (c *Controller) GetNodeReport(_ context.Context, r *flotillav1.GetNodeReportRequest) (*flotillav1.NodeReport, error) {
	id, host, _ := c.parts()
	if host == nil {
		return nil, toStatus(c.noCluster())
	}
	if r.OnlyKeys {
		return reportKeys(id.Node, host, c.options.Shards), nil
	}
	var report *flotillav1.NodeReport
	if r.GroupsAfter != nil && r.ReplicaOf == 0 && !r.Shards {
		report = c.reportSince(host, r)
		report.NodeId = uint64(id.Node)
	} else {
		c.revisions.freeIfUnused()
		report = Report(id.Node, host, c.options.Shards, r)
		for _, g := range report.Groups {
			c.addLevel(g)
		}
		report.Ready, report.Waits = c.options.Home.Readiness()
	}
	levels := c.ownLevels()
	report.Version, report.Protocol, report.Level = levels.Version, levels.Highest, levels.Prepared
	if m := c.maps.Current(); m != nil {
		report.MapRevision = m.Revision
	}
	report.UptimeMs = time.Since(c.started).Milliseconds()
	c.addOwnHealth(report)
	if r.IdleGoals != nil {
		c.idleGoals.Store(&receivedGoals{r.IdleGoals, time.Now()})
	}
	if r.CampaignsLast != nil {
		c.options.Home.SetCampaignsLast(*r.CampaignsLast)
	}
	report.Links = c.options.Home.Links()
	if c.options.Failures != nil {
		report.Failures = c.options.Failures()
	}
	if c.options.Checker != nil {
		report.Checks = c.options.Checker.Checks()
		report.RecordedChecks = c.recordedChecks()
	}
	if c.options.Disk != nil {
		report.DiskFree, report.DiskTotal = c.options.Disk()
	}
	if c.options.Reserve != nil {
		report.DiskReserve = c.options.Reserve(report.DiskTotal)
	}
	cores, millicores := c.options.Cores, c.options.Millicores
	if c.options.CPU != nil {
		cores, millicores = c.options.CPU()
	}
	report.Cores = uint32(max(1, cores))
	report.Millicores = uint32(max(0, millicores))
	if r.GroupsAfter == nil || r.HotKeys {
		report.FollowerLoads = c.options.Shards.FollowerLoads(r.HotKeys)
	}
	report.Waits = slices.Concat(report.Waits, c.awaitedReports())
	plannerWaits, notes := c.plannerState()
	addPlannerNotes(report, plannerWaits, notes)
	if c.options.Requests != nil && r.RequestsAfterMs > 0 {
		report.Requests = c.options.Requests(r.RequestsAfterMs)
	}
	if c.options.SlowRequests != nil && r.Slow {
		report.Slow = c.options.SlowRequests()
	}
	report.Snapshots = host.Snapshots()
	report.Absences = c.absences()
	if c.options.StopCauses != nil {
		report.StopCauses = c.options.StopCauses()
	}
	if _, _, machine := c.parts(); machine != nil {
		report.Maintenances = maintenancesToWire(machine.State())
	}
	if c.stopping.Load() {
		report.Ready, report.Waits = false, []*flotillav1.Wait{waits.New("the node is stopping")}
	}
	report.WaitingFor = waits.Texts(report.Waits)
	return report, nil
}

// nodeResponse pairs a node with its report. The field report is nil if the node did not respond in time.
type nodeResponse struct {
	node   raft.NodeID
	report *flotillav1.NodeReport
}

// receivedReports returns the reports that have arrived.
func receivedReports(all []nodeResponse) []*flotillav1.NodeReport {
	var received []*flotillav1.NodeReport
	for _, r := range all {
		if r.report != nil {
			received = append(received, r.report)
		}
	}
	return received
}

// collect asks all nodes of the map for their reports at once.
func (c *Controller) collect(ctx context.Context, m *shardmap.Map, r *flotillav1.GetNodeReportRequest) []nodeResponse {
	return c.collectEach(ctx, m, func(raft.NodeID) *flotillav1.GetNodeReportRequest { return r })
}

// collectEach is like collect, with a separate request for each node.
func (c *Controller) collectEach(ctx context.Context, m *shardmap.Map, request func(raft.NodeID) *flotillav1.GetNodeReportRequest) []nodeResponse {
	reports := make([]nodeResponse, len(m.Nodes))
	var requests sync.WaitGroup
	for i, n := range m.Nodes {
		reports[i].node = n.ID
		requests.Go(func() {
			ctx, cancel := reportContext(ctx, func() bool { return c.isHeard(n.ID) })
			defer cancel()
			reports[i].report = c.askReport(ctx, n.ID, request(n.ID))
		})
	}
	requests.Wait()
	return reports
}

func (c *Controller) isHeard(node raft.NodeID) bool {
	return c.options.Heard != nil && (node == c.self() || c.options.Heard(node))
}

// reportContext returns a context that ends after statusTimeout. As long as isHeard returns true, the context is
// extended up to busyTimeout, or to half of the caller's remaining time, whichever is shorter. The other half lets the
// caller respond without the late reports, which is better than no response.
func reportContext(ctx context.Context, isHeard func() bool) (context.Context, context.CancelFunc) {
	limit := busyTimeout
	if deadline, ok := ctx.Deadline(); ok {
		limit = min(limit, max(statusTimeout, time.Until(deadline)/2))
	}
	ctx, cancel := context.WithTimeout(ctx, limit)
	var check func()
	check = func() {
		if ctx.Err() == nil && isHeard() {
			time.AfterFunc(statusTimeout, check)
		} else {
			cancel()
		}
	}
	timer := time.AfterFunc(statusTimeout, check)
	return ctx, func() { timer.Stop(); cancel() }
}

func (c *Controller) askReport(ctx context.Context, node raft.NodeID, r *flotillav1.GetNodeReportRequest) *flotillav1.NodeReport {
	if node == c.self() {
		report, err := c.GetNodeReport(ctx, r)
		if err != nil {
			return nil
		}
		return report
	}
	for _, conn := range c.Conns(node) {
		report, err := flotillav1.NewClusterClient(conn).GetNodeReport(ctx, r)
		if err == nil && raft.NodeID(report.NodeId) == node {
			return report
		}
	}
	return nil
}

// GetStatus collects the reports of all nodes, and combines those that arrive in time.
func (c *Controller) GetStatus(ctx context.Context, r *flotillav1.GetStatusRequest) (*flotillav1.ClusterStatus, error) {
	m, err := c.currentMap()
	if err != nil {
		return nil, toStatus(err)
	}
	reports := c.collect(ctx, m, reportRequest(r))
	return c.statusOf(ctx, r, m, reports, groupStatuses(m, reports)), nil
}

// statusOf combines the reports of the nodes.
func (c *Controller) statusOf(ctx context.Context, r *flotillav1.GetStatusRequest, m *shardmap.Map, reports []nodeResponse, groups []*flotillav1.GroupStatus) *flotillav1.ClusterStatus {
	plannerWaits, _ := c.plannerState()
	s := combineReports(m, reports, groups, plannerWaits)
	s.Health.NowMs = time.Now().UnixMilli()
	for _, r := range reports {
		s.Requests = append(s.Requests, r.report.GetRequests()...)
		s.Slow = append(s.Slow, r.report.GetSlow()...)
	}
	slices.SortStableFunc(s.Requests, func(a, b *flotillav1.Requests) int { return cmp.Compare(a.EndMs, b.EndMs) })
	slices.SortStableFunc(s.Slow, func(a, b *flotillav1.SlowRequest) int { return cmp.Compare(a.EndMs, b.EndMs) })
	if r.Shards {
		s.Shards = shardStatuses(m, reports)
	}
	if r.Loads {
		s.Loads = groupLoads(m, s.Groups, reports)
	}
	s.Moves = c.movesUnderWay(ctx, reports)
	return s
}

// StatusOf combines the reports of the nodes that have responded, without moves, shards and loads. It does no I/O,
// so a simulator can call it. The status shares memory with the reports.
func StatusOf(m *shardmap.Map, answers []*flotillav1.NodeReport) *flotillav1.ClusterStatus {
	byNode := make(map[raft.NodeID]*flotillav1.NodeReport, len(answers))
	for _, r := range answers {
		byNode[raft.NodeID(r.GetNodeId())] = r
	}
	reports := make([]nodeResponse, len(m.Nodes))
	for i, n := range m.Nodes {
		reports[i] = nodeResponse{node: n.ID, report: byNode[n.ID]}
	}
	return combineReports(m, reports, groupStatuses(m, reports), nil)
}

// combineReports builds the parts of a status that determine its health. The argument plannerWaits describes what
// the reconciler is waiting for.
func combineReports(m *shardmap.Map, reports []nodeResponse, groups []*flotillav1.GroupStatus, plannerWaits []*flotillav1.Wait) *flotillav1.ClusterStatus {
	s := &flotillav1.ClusterStatus{Level: max(protocol.Lowest, m.Level), ClusterId: m.ClusterID, ConfigNum: uint64(m.Config), ShardsTotal: uint64(len(m.Shards)), Groups: groups}
	s.Holds = mapcodec.EncodeHolds(m.Holds)
	s.ClusterName, s.Hash = m.ClusterName, flotillav1.KeyHash(m.Hash)
	for i, n := range m.Nodes {
		s.Nodes = append(s.Nodes, nodeStatus(n, reports[i].report))
	}
	s.Replicas = m.GroupReplicas
	addBytes(s.Nodes, groups)
	addAbsences(s, reports)
	addStopCauses(s.Nodes, reports)
	addMaintenances(s.Nodes, reports)
	// Lost shards are taken from the leader's report below.
	_, plannerWaits = splitLostShards(plannerWaits)
	s.Waits = append(clusterWaits(m, s.Groups), plannerWaits...)
	if len(s.Waits) == 0 {
		s.Waits = waitsOfNodes(m, reports)
	}
	for _, r := range reports {
		for _, warning := range r.report.GetWarnings() {
			s.Warnings = append(s.Warnings, fromNode(m, r.node, warning))
		}
	}
	for _, r := range reports {
		if isLeaderOf(r.node, groups, uint64(raft.ConfigGroup)) {
			lost, warnings := readPlannerNotes(r.report)
			s.Waits = slices.Concat(lost, s.Waits)
			for _, warning := range warnings {
				s.Warnings = append(s.Warnings, warning.Text)
			}
			s.Advice = r.report.GetPlannerAdvice()
		}
	}
	s.WaitingFor = waits.Texts(s.Waits)
	addHealth(s, m, reports)
	addVerification(s, m, reports)
	s.TxnWaits = txnWaits(s.Groups, reports)
	return s
}

// LastSeen returns the status of the nodes and groups from a few seconds ago, or nil if this node does not lead the
// config group. It is cheap. The caller must not modify the result.
func (c *Controller) LastSeen() *flotillav1.ClusterStatus {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.lastStatus
}

// setLastSeen stores the status that LastSeen returns. m is nil if this node no longer leads the config group.
func (c *Controller) setLastSeen(m *shardmap.Map, reports []nodeResponse) {
	var seen *flotillav1.ClusterStatus
	if m != nil {
		seen = StatusOf(m, receivedReports(reports))
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.lastStatus = seen
}

// reportRequest returns the request for the node reports that a status needs.
func reportRequest(r *flotillav1.GetStatusRequest) *flotillav1.GetNodeReportRequest {
	return &flotillav1.GetNodeReportRequest{Shards: r.Shards, HotKeys: r.Loads, RequestsAfterMs: r.RequestsAfterMs, Slow: r.Slow}
}

// plannerState returns what this node's reconciler is waiting for, and the notes of its last plan.
func (c *Controller) plannerState() ([]*flotillav1.Wait, planner.Notes) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.waits, c.notes
}

// addBytes sets how many bytes each node stores and leads. nodes must be sorted by ID.
func addBytes(nodes []*flotillav1.NodeStatus, groups []*flotillav1.GroupStatus) {
	for _, g := range groups {
		for _, r := range g.Replicas {
			i, found := slices.BinarySearchFunc(nodes, r.NodeId, func(n *flotillav1.NodeStatus, id uint64) int { return cmp.Compare(n.Node.Id, id) })
			if found && r.Role != "learner" {
				nodes[i].StoredBytes += g.Size.GetBytes()
			}
			if found && r.NodeId == g.LeaderNode {
				nodes[i].LedBytes += g.Size.GetBytes()
			}
		}
	}
}

// nodeStatus combines a node with its report. A node that does not respond is shown as down, even if the config
// group has not recorded that yet.
func nodeStatus(n shardmap.Node, r *flotillav1.NodeReport) *flotillav1.NodeStatus {
	if r == nil {
		if n.State == shardmap.NodeUp || n.State == shardmap.NodeDraining {
			n.State = shardmap.NodeDown
		}
		return &flotillav1.NodeStatus{Node: mapcodec.EncodeNode(n), Leaders: -1, Replicas: -1}
	}
	var notReady []*flotillav1.Wait
	if !r.Ready {
		notReady = r.Waits
	}
	return &flotillav1.NodeStatus{Node: mapcodec.EncodeNode(n), Leaders: int64(len(r.Led)), Replicas: int64(r.Replicas),
		Vitals: r.Vitals, Waits: notReady, NotReady: waits.Texts(notReady), DiskReserve: r.DiskReserve, Millicores: r.Millicores,
		Version: r.Version, Protocol: r.Protocol, Level: r.Level, DiskFree: r.DiskFree, DiskTotal: r.DiskTotal, Cores: r.Cores}
}

// addAbsences sets, for each unresponsive node, since when it has been down and when its replicas will be replaced. Only
// the leader of the config group can tell the latter, because it plans the repair, and releases differ in their rules.
func addAbsences(s *flotillav1.ClusterStatus, reports []nodeResponse) {
	var leader uint64
	if len(s.Groups) > 0 && s.Groups[0].Id == uint64(raft.ConfigGroup) {
		leader = s.Groups[0].LeaderNode
	}
	for _, r := range reports {
		for _, a := range r.report.GetAbsences() {
			for _, n := range s.Nodes {
				if n.Node.Id != a.NodeId || n.Replicas >= 0 {
					continue
				}
				n.DownSinceMs = a.SinceMs
				if r.report.NodeId == leader {
					n.ReplacedAtMs = a.ReplacedAtMs
				}
			}
		}
	}
}

// addStopCauses sets why the unresponsive nodes have stopped, if any other node knows that.
func addStopCauses(nodes []*flotillav1.NodeStatus, reports []nodeResponse) {
	for _, n := range nodes {
		if n.Replicas >= 0 {
			continue
		}
		for _, r := range reports {
			n.StopCause = cmp.Or(n.StopCause, r.report.GetStopCauses()[n.Node.Id])
		}
	}
}

// groupStatuses returns the status of each group in the map. If several nodes claim to lead a group, the highest term
// wins. A group without a report is described from the map.
func groupStatuses(m *shardmap.Map, reports []nodeResponse) []*flotillav1.GroupStatus {
	byGroup := make(map[uint64]*flotillav1.GroupStatus)
	for _, r := range reports {
		for _, g := range r.report.GetGroups() {
			if previous := byGroup[g.Id]; previous == nil || previous.Term < g.Term {
				byGroup[g.Id] = g
			}
		}
	}
	shards := shardCounts(m)
	statuses := make([]*flotillav1.GroupStatus, 0, len(m.Groups))
	for i := range m.Groups {
		g := &m.Groups[i]
		s := byGroup[uint64(g.ID)]
		if s == nil {
			s = statusFromMap(g)
		}
		s.Shards = shards[g.ID]
		statuses = append(statuses, s)
	}
	return statuses
}

// shardCounts returns how many shards each group has.
func shardCounts(m *shardmap.Map) map[raft.GroupID]uint64 {
	counts := make(map[raft.GroupID]uint64, len(m.Groups))
	for _, a := range m.Shards {
		counts[a.Group]++
	}
	return counts
}

// statusFromMap describes a group that no leader has reported.
func statusFromMap(g *shardmap.Group) *flotillav1.GroupStatus {
	s := &flotillav1.GroupStatus{Id: uint64(g.ID), Term: -1, Epoch: g.Epoch}
	for _, member := range g.Members {
		s.Replicas = append(s.Replicas, &flotillav1.ReplicaStatus{ReplicaId: uint64(member.Replica), NodeId: uint64(member.Node),
			Role: roleOf(topology.ObservedMember{Member: member}, 0 /* leader */), MatchLag: -1})
	}
	return s
}

// txnWaits returns the transactions that wait, as the groups' present leaders report them.
func txnWaits(groups []*flotillav1.GroupStatus, reports []nodeResponse) (all []*flotillav1.TxnWait) {
	for _, r := range reports {
		for _, w := range r.report.GetTxnWaits() {
			if isLeaderOf(r.node, groups, w.Group) {
				all = append(all, w)
			}
		}
	}
	slices.SortStableFunc(all, func(a, b *flotillav1.TxnWait) int {
		return cmp.Or(cmp.Compare(a.Group, b.Group), cmp.Compare(a.ForGroup, b.ForGroup))
	})
	return all
}

// isLeaderOf reports whether a node is the present leader of a group. groups must be sorted by ID.
func isLeaderOf(node raft.NodeID, groups []*flotillav1.GroupStatus, group uint64) bool {
	i, found := slices.BinarySearchFunc(groups, group, func(g *flotillav1.GroupStatus, id uint64) int { return cmp.Compare(g.Id, id) })
	return found && groups[i].LeaderNode == uint64(node)
}

// clusterWaits lists what the cluster is still waiting for.
func clusterWaits(m *shardmap.Map, groups []*flotillav1.GroupStatus) (all []*flotillav1.Wait) {
	if m.Config == 0 {
		text := fmt.Sprintf("more nodes: groups are created when a node is up for each of their replicas; nodes so far: %d", len(m.Nodes))
		if len(m.Nodes) < int(m.GroupReplicas) {
			text += fmt.Sprintf(" of %d. Start more, or lower the number with `flotilla settings set replicas`", m.GroupReplicas)
		}
		all = append(all, &flotillav1.Wait{Kind: flotillav1.Wait_MORE_NODES, Text: text})
	}
	for _, g := range groups {
		voters := 0
		for _, r := range g.Replicas {
			if r.Role != "learner" {
				voters++
			}
		}
		switch {
		case g.LeaderNode == 0:
			all = append(all, waits.ForLeader(g.Id))
		case !g.Born:
			all = append(all, &flotillav1.Wait{Group: g.Id, Text: fmt.Sprintf("the first shards of group %d", g.Id)})
		case raft.GroupID(g.Id) == raft.ConfigGroup && voters < planner.ConfigReplicasMin:
			all = append(all, &flotillav1.Wait{Kind: flotillav1.Wait_CONFIG_REPLICAS, Replicas: planner.ConfigReplicasMin,
				Text: fmt.Sprintf("the config group to have %d replicas; it has %d%s", planner.ConfigReplicasMin, voters, tooFewNodesSuffix(m))})
		}
	}
	return all
}

// tooFewNodesSuffix returns a suffix that explains that the config group needs more nodes, or "" if there are
// enough.
func tooFewNodesSuffix(m *shardmap.Map) string {
	nodes := 0
	for _, n := range m.Nodes {
		if n.State != shardmap.NodeRemoved {
			nodes++
		}
	}
	if nodes >= planner.ConfigReplicasMin {
		return ""
	}
	return fmt.Sprintf(", and takes more when there are %d nodes instead of %d", planner.ConfigReplicasMin, nodes)
}

// waitsOfNodes returns what the nodes wait for. The results have no kind, because they do not describe the whole cluster.
func waitsOfNodes(m *shardmap.Map, reports []nodeResponse) (all []*flotillav1.Wait) {
	for _, r := range reports {
		for _, w := range r.report.GetWaits() {
			all = append(all, &flotillav1.Wait{Group: w.Group, Text: fromNode(m, r.node, w.Text)})
		}
	}
	return all
}

// fromNode prefixes a text with the node that has reported it.
func fromNode(m *shardmap.Map, node raft.NodeID, text string) string {
	return namesInMap(m).Sprintf("node %d: %s", phrase.Node(node), text)
}

// shardStatuses returns the status of every shard. The group comes from the map, and the numbers from that group's
// leader.
func shardStatuses(m *shardmap.Map, reports []nodeResponse) []*flotillav1.ShardStatus {
	reported := make(map[uint64]*flotillav1.ShardStatus)
	for _, r := range reports {
		for _, s := range r.report.GetShards() {
			if s.Shard < uint64(len(m.Shards)) && raft.GroupID(s.Group) == m.Shards[s.Shard].Group {
				reported[s.Shard] = s
			}
		}
	}
	statuses := make([]*flotillav1.ShardStatus, len(m.Shards))
	for i, a := range m.Shards {
		s := &flotillav1.ShardStatus{Shard: uint64(i), Group: uint64(a.Group), Generation: uint64(a.Generation), State: "absent", Keys: -1, Bytes: -1}
		if a.Group != 0 {
			s.State = "owned"
		}
		if r := reported[s.Shard]; r != nil {
			s.State, s.Keys, s.Bytes, s.Others = r.State, r.Keys, r.Bytes, r.Others
		}
		statuses[i] = s
	}
	return statuses
}

// movesUnderWay returns the active moves for a status. It reads them from the local replica of the config group, or
// else from a node that responds in time.
func (c *Controller) movesUnderWay(ctx context.Context, reports []nodeResponse) []*flotillav1.Move {
	if machine, fresh := c.local(); fresh {
		return movesToWire(machine.State(), reports, true /* activeOnly */)
	}
	ctx, cancel := context.WithTimeout(ctx, statusTimeout)
	defer cancel()
	for _, node := range configNodes(c.maps.Current()) {
		for _, conn := range c.Conns(node) {
			if answer, err := flotillav1.NewClusterClient(conn).ListMoves(oneMoreHop(ctx), &flotillav1.ListMovesRequest{Active: true}); err == nil {
				return answer.Moves
			}
		}
	}
	return nil
}
