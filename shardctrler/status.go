package shardctrler

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/protocol"
	"github.com/flotilla-kv/flotilla/internal/keys/mapcodec"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// Times for which the report of a node is waited for. Then it does not count.
const (
	statusTimeout = 500 * time.Millisecond
	// busyTimeout applies while the node answers pings. Otherwise the busiest nodes would look dead to operators,
	// and the planner would not see the groups that most need relief.
	busyTimeout = 4 * time.Second
)

// GetNodeReport reports this node and the groups that it leads.
func (c *Controller) GetNodeReport(_ context.Context, r *flotillav1.GetNodeReportRequest) (*flotillav1.NodeReport, error) {
	id, host, _ := c.parts()
	if host == nil {
		return nil, toStatus(c.noCluster())
	}
	if counter, ok := c.options.Shards.(KeyCounter); ok && r.OnlyKeys {
		return reportKeys(id.Node, host, counter), nil
	}
	var report *flotillav1.NodeReport
	if r.GroupsAfter != nil && r.ReplicaOf == 0 && !r.Shards {
		report = c.reportSince(host, r)
		report.NodeId = uint64(id.Node)
	} else {
		c.revisions.forget()
		report = Report(id.Node, host, c.options.Shards, r)
		for _, g := range report.Groups {
			c.addLevel(g)
		}
		report.Ready, report.WaitingFor = c.options.Ready()
	}
	levels := c.ownLevels()
	report.Version, report.Protocol, report.Level = levels.Version, levels.Highest, levels.Prepared
	if c.options.Warnings != nil {
		report.Warnings = c.options.Warnings()
	}
	report.UptimeMs = time.Since(c.started).Milliseconds()
	c.addOwnHealth(report)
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
	report.Cores = uint32(max(1, c.options.Cores))
	report.Millicores = uint32(max(0, c.options.Millicores))
	if f, ok := c.options.Shards.(followerMeters); ok && (r.GroupsAfter == nil || r.HotKeys) {
		report.FollowerLoads = f.FollowerLoads(r.HotKeys)
	}
	report.WaitingFor = slices.Concat(report.WaitingFor, c.awaitedReports())
	waits, notes := c.planned()
	lost, _ := splitLostShards(waits)
	report.PlannerWarnings = slices.Concat(notes.Warnings, lost)
	report.PlannerAdvice = notes.Advice
	if c.options.Requests != nil && r.RequestsAfterMs > 0 {
		report.Requests = c.options.Requests(r.RequestsAfterMs)
	}
	if c.options.SlowRequests != nil && r.Slow {
		report.Slow = c.options.SlowRequests()
	}
	if h, ok := host.(multiraftHost); ok {
		report.Snapshots = h.snapshots()
	}
	report.Absences = c.absences()
	if _, _, machine := c.parts(); machine != nil {
		report.GroupReplicas = uint32(machine.State().Policy.Replicas) // only below level 4 is it read, and there it never changes
	}
	if c.stopping.Load() {
		report.Ready, report.WaitingFor = false, []string{"the node is stopping"}
	}
	return report, nil
}

// report is what one node answered; nil if it did not answer in time.
type report struct {
	node   raft.NodeID
	report *flotillav1.NodeReport
}

// answered returns the reports that arrived.
func answered(all []report) []*flotillav1.NodeReport {
	var came []*flotillav1.NodeReport
	for _, r := range all {
		if r.report != nil {
			came = append(came, r.report)
		}
	}
	return came
}

// collect asks all nodes of the map for their reports at once.
func (c *Controller) collect(ctx context.Context, m *shardmap.Map, r *flotillav1.GetNodeReportRequest) []report {
	return c.collectEach(ctx, m, func(raft.NodeID) *flotillav1.GetNodeReportRequest { return r })
}

// collectEach is collect with a request for each node.
func (c *Controller) collectEach(ctx context.Context, m *shardmap.Map, request func(raft.NodeID) *flotillav1.GetNodeReportRequest) []report {
	reports := make([]report, len(m.Nodes))
	var asked sync.WaitGroup
	for i, n := range m.Nodes {
		reports[i].node = n.ID
		asked.Go(func() {
			ctx, cancel := reportContext(ctx, func() bool { return c.hears(n.ID) })
			defer cancel()
			reports[i].report = c.askReport(ctx, n.ID, request(n.ID))
		})
	}
	asked.Wait()
	return reports
}

func (c *Controller) hears(node raft.NodeID) bool {
	return c.options.Heard != nil && (node == c.self() || c.options.Heard(node))
}

// reportContext ends after statusTimeout. While the node is heard, it goes on until busyTimeout, or for
// half of the caller's time: the caller needs an answer, even if that is incomplete.
func reportContext(ctx context.Context, heard func() bool) (context.Context, context.CancelFunc) {
	limit := busyTimeout
	if deadline, ok := ctx.Deadline(); ok {
		limit = min(limit, max(statusTimeout, time.Until(deadline)/2))
	}
	ctx, cancel := context.WithTimeout(ctx, limit)
	var look func()
	look = func() {
		if ctx.Err() == nil && heard() {
			time.AfterFunc(statusTimeout, look)
		} else {
			cancel()
		}
	}
	timer := time.AfterFunc(statusTimeout, look)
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

// GetStatus collects the reports of all nodes, and answers with those that arrive in time.
func (c *Controller) GetStatus(ctx context.Context, r *flotillav1.GetStatusRequest) (*flotillav1.ClusterStatus, error) {
	m, err := c.currentMap()
	if err != nil {
		return nil, toStatus(err)
	}
	reports := c.collect(ctx, m, reportRequest(r))
	return c.statusOf(ctx, r, m, reports, groupStatuses(m, reports)), nil
}

// statusOf combines the reports of the nodes.
func (c *Controller) statusOf(ctx context.Context, r *flotillav1.GetStatusRequest, m *shardmap.Map, reports []report, groups []*flotillav1.GroupStatus) *flotillav1.ClusterStatus {
	waits, _ := c.planned()
	s := combineReports(m, reports, groups, waits)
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

// StatusOf combines the reports of the nodes that have answered, without moves, shards and loads. It does no I/O, so a
// simulator can call it. The status shares memory with the reports.
func StatusOf(m *shardmap.Map, answers []*flotillav1.NodeReport) *flotillav1.ClusterStatus {
	byNode := make(map[raft.NodeID]*flotillav1.NodeReport, len(answers))
	for _, r := range answers {
		byNode[raft.NodeID(r.GetNodeId())] = r
	}
	reports := make([]report, len(m.Nodes))
	for i, n := range m.Nodes {
		reports[i] = report{node: n.ID, report: byNode[n.ID]}
	}
	return combineReports(m, reports, groupStatuses(m, reports), nil)
}

// combineReports makes the parts of a status from which its health is judged. waits are those of the reconciler.
func combineReports(m *shardmap.Map, reports []report, groups []*flotillav1.GroupStatus, waits []string) *flotillav1.ClusterStatus {
	s := &flotillav1.ClusterStatus{Level: max(protocol.Lowest, m.Level), ClusterId: m.ClusterID, ConfigNum: uint64(m.Config), ShardsTotal: uint64(len(m.Shards)), Groups: groups}
	for i, n := range m.Nodes {
		s.Nodes = append(s.Nodes, nodeStatus(n, reports[i].report))
	}
	s.Replicas = groupReplicas(m, reports)
	addBytes(s.Nodes, groups)
	addAbsences(s.Nodes, reports)
	_, waits = splitLostShards(waits) // They are taken from the leader's report below.
	s.WaitingFor = append(missing(m, s.Groups), namesInMap(m).inAll(waits)...)
	if len(s.WaitingFor) == 0 {
		s.WaitingFor = fromNodes(m, reports, (*flotillav1.NodeReport).GetWaitingFor)
	}
	s.Warnings = fromNodes(m, reports, (*flotillav1.NodeReport).GetWarnings)
	for _, r := range reports {
		if leads(r.node, groups, uint64(raft.ConfigGroup)) {
			lost, warnings := splitLostShards(r.report.GetPlannerWarnings())
			s.WaitingFor = append(lost, s.WaitingFor...)
			s.Warnings = append(s.Warnings, warnings...)
			s.Advice = r.report.GetPlannerAdvice()
		}
	}
	addHealth(s, m, reports)
	addVerification(s, m, reports)
	s.TxnWaits = txnWaits(s.Groups, reports)
	return s
}

// splitLostShards separates the lines that report lost shards from the others. Only the leader of the config group
// knows of lost shards. It sends these lines with its warnings, so that nodes of release 0.4.0 show them too.
func splitLostShards(lines []string) (lost, others []string) {
	for _, line := range lines {
		if strings.HasPrefix(line, lostShardsPrefix) {
			lost = append(lost, line)
		} else {
			others = append(others, line)
		}
	}
	return lost, others
}

// LastSeen returns the nodes and groups as this node has seen them some seconds ago, if it leads the config group, and nil
// otherwise. It costs nothing, and must not be modified.
func (c *Controller) LastSeen() *flotillav1.ClusterStatus {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.seen
}

// setSeen keeps what the reports of all nodes say; nil: this node does not lead the config group any more.
func (c *Controller) setSeen(m *shardmap.Map, reports []report) {
	var seen *flotillav1.ClusterStatus
	if m != nil {
		seen = StatusOf(m, answered(reports))
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.seen = seen
}

// reportRequest asks a node for what a status needs.
func reportRequest(r *flotillav1.GetStatusRequest) *flotillav1.GetNodeReportRequest {
	return &flotillav1.GetNodeReportRequest{Shards: r.Shards, HotKeys: r.Loads, RequestsAfterMs: r.RequestsAfterMs, Slow: r.Slow}
}

// planned returns what the reconciler here waits for, and the notes of its last plan.
func (c *Controller) planned() (waits []string, notes topology.Notes) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.waits, c.notes
}

// groupReplicas returns how many replicas each group should have; 0: not known.
func groupReplicas(m *shardmap.Map, reports []report) (n uint32) {
	if m.GroupReplicas > 0 {
		return m.GroupReplicas
	}
	for _, r := range reports {
		n = max(n, r.report.GetGroupReplicas())
	}
	return n
}

// addBytes adds how much the nodes store and lead. They ascend by ID.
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

// nodeStatus combines a node with its report. A node that does not answer is shown as
// down, even if the config group has not recorded that yet.
func nodeStatus(n shardmap.Node, r *flotillav1.NodeReport) *flotillav1.NodeStatus {
	if r == nil {
		if n.State == shardmap.NodeUp || n.State == shardmap.NodeDraining {
			n.State = shardmap.NodeDown
		}
		return &flotillav1.NodeStatus{Node: mapcodec.EncodeNode(n), Leaders: -1, Replicas: -1}
	}
	var notReady []string
	if !r.Ready {
		notReady = r.WaitingFor
	}
	return &flotillav1.NodeStatus{Node: mapcodec.EncodeNode(n), Leaders: int64(len(r.Led)), Replicas: int64(r.Replicas),
		Vitals: r.Vitals, NotReady: notReady, DiskReserve: r.DiskReserve, Millicores: r.Millicores,
		Version:  cmp.Or(r.Version, protocol.Release(protocol.Lowest)), // the first release does not tell it
		Protocol: max(protocol.Lowest, r.Protocol), Level: max(protocol.Lowest, r.Level), DiskFree: r.DiskFree, DiskTotal: r.DiskTotal, Cores: r.Cores}
}

// addAbsences adds since when nodes are down, to those that did not answer.
func addAbsences(nodes []*flotillav1.NodeStatus, reports []report) {
	for _, r := range reports {
		for _, a := range r.report.GetAbsences() {
			for _, n := range nodes {
				if n.Node.Id == a.NodeId && n.Replicas < 0 {
					n.DownSinceMs, n.ReplacedAtMs = a.SinceMs, a.ReplacedAtMs
				}
			}
		}
	}
}

// groupStatuses returns the groups of the map as the leaders with the highest terms
// report them. A group without a report has what the map knows.
func groupStatuses(m *shardmap.Map, reports []report) []*flotillav1.GroupStatus {
	led := make(map[uint64]*flotillav1.GroupStatus)
	for _, r := range reports {
		for _, g := range r.report.GetGroups() {
			if before := led[g.Id]; before == nil || before.Term < g.Term {
				led[g.Id] = g
			}
		}
	}
	shards := shardCounts(m)
	statuses := make([]*flotillav1.GroupStatus, 0, len(m.Groups))
	for i := range m.Groups {
		g := &m.Groups[i]
		s := led[uint64(g.ID)]
		if s == nil {
			s = statusByMap(g)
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

// statusByMap describes a group that no leader has reported.
func statusByMap(g *shardmap.Group) *flotillav1.GroupStatus {
	s := &flotillav1.GroupStatus{Id: uint64(g.ID), Term: -1, Epoch: g.Epoch}
	for _, member := range g.Members {
		s.Replicas = append(s.Replicas, &flotillav1.ReplicaStatus{ReplicaId: uint64(member.Replica), NodeId: uint64(member.Node),
			Role: roleOf(topology.ObservedMember{Member: member}, 0), MatchLag: -1})
	}
	return s
}

// txnWaits returns the transactions that wait, as the groups' present leaders report them.
func txnWaits(groups []*flotillav1.GroupStatus, reports []report) (waits []*flotillav1.TxnWait) {
	for _, r := range reports {
		for _, w := range r.report.GetTxnWaits() {
			if leads(r.node, groups, w.Group) {
				waits = append(waits, w)
			}
		}
	}
	slices.SortStableFunc(waits, func(a, b *flotillav1.TxnWait) int {
		return cmp.Or(cmp.Compare(a.Group, b.Group), cmp.Compare(a.ForGroup, b.ForGroup))
	})
	return waits
}

// leads reports whether a node is the present leader of a group. groups ascend by ID.
func leads(node raft.NodeID, groups []*flotillav1.GroupStatus, group uint64) bool {
	i, found := slices.BinarySearchFunc(groups, group, func(g *flotillav1.GroupStatus, id uint64) int { return cmp.Compare(g.Id, id) })
	return found && groups[i].LeaderNode == uint64(node)
}

// missing lists what the cluster still waits for. `flotilla status --check` looks for how
// some of these texts begin; see internal/ops/report/waits.go.
func missing(m *shardmap.Map, groups []*flotillav1.GroupStatus) []string {
	var waits []string
	if m.Config == 0 {
		waits = append(waits, fmt.Sprintf("more nodes: groups are created when there is a node for each of their replicas; nodes so far: %d", len(m.Nodes)))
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
			waits = append(waits, fmt.Sprintf("a leader of group %d", g.Id))
		case !g.Born:
			waits = append(waits, fmt.Sprintf("the first shards of group %d", g.Id))
		case raft.GroupID(g.Id) == raft.ConfigGroup && voters < topology.ConfigReplicasMin:
			waits = append(waits, fmt.Sprintf("the config group to have %d replicas; it has %d%s", topology.ConfigReplicasMin, voters, forWantOfNodes(m)))
		}
	}
	return waits
}

// forWantOfNodes says that the config group lacks nodes. `flotilla status --check` of
// other releases looks for this text, and for the beginning of the line.
func forWantOfNodes(m *shardmap.Map) string {
	nodes := 0
	for _, n := range m.Nodes {
		if n.State != shardmap.NodeRemoved {
			nodes++
		}
	}
	if nodes >= topology.ConfigReplicasMin {
		return ""
	}
	return fmt.Sprintf(", and takes more when there are %d nodes instead of %d", topology.ConfigReplicasMin, nodes)
}

// fromNodes collects what single nodes say, each with its node.
func fromNodes(m *shardmap.Map, reports []report, said func(*flotillav1.NodeReport) []string) (all []string) {
	for _, r := range reports {
		for _, what := range said(r.report) {
			all = append(all, namesInMap(m).in(fmt.Sprintf("node %d: %s", r.node, what)))
		}
	}
	return all
}

// shardStatuses returns all shards with their groups by the map and the numbers that
// the leaders of these groups report.
func shardStatuses(m *shardmap.Map, reports []report) []*flotillav1.ShardStatus {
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

// movesUnderWay returns the active moves for a status, from the replica of the config
// group here, or else from a node that answers in time.
func (c *Controller) movesUnderWay(ctx context.Context, reports []report) []*flotillav1.Move {
	if machine, fresh := c.local(); fresh {
		return movesToWire(machine.State(), reports, true)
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
