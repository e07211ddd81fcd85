package shardctrler

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/keys/access"
	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// The feature level of the cluster rises in steps, each of which can be repeated:
//
//  1. The leader of the config group asks every member which levels it supports. If one does not respond or is
//     too old, nothing changes. Neither does it if the level would lock out recent clients; see protection.go.
//  2. Every member prepares its files, which means that it marks them with the new level. The leader's node does so
//     first. From then on, older builds refuse to open the files.
//  3. The config group commits the level, unless another node has joined since step 1.
//  4. The leaders of the groups see the level in the shard map, and commit it to their logs.
//
// If an upgrade is interrupted after step 2 has begun, some node is prepared for a level that the config group has
// not committed. The leader of the config group then completes the upgrade; see completeUpgrade.

const (
	// levelAskTimeout limits the wait for all nodes to report their levels.
	levelAskTimeout = 1500 * time.Millisecond
	// levelPrepareTimeout limits the wait for all nodes to prepare their files.
	levelPrepareTimeout = 5 * time.Second
	// completeUpgradeEvery is the interval between attempts to complete an interrupted upgrade.
	completeUpgradeEvery = 5 * time.Second
)

// levelAsksMax is how many nodes are asked at once. It is high, so that silent nodes do not keep others from being asked.
const levelAsksMax = 256

// upgradesServer implements the Upgrades service.
type upgradesServer struct {
	flotillav1.UnimplementedUpgradesServer
	controller *Controller
}

// Upgrades returns the service by which an operator raises the feature level of the cluster.
func (c *Controller) Upgrades() flotillav1.UpgradesServer { return upgradesServer{controller: c} }

// PrepareLevel prepares this node's files for a level, and returns the levels that the node supports.
func (u upgradesServer) PrepareLevel(_ context.Context, r *flotillav1.PrepareLevelRequest) (*flotillav1.PrepareLevelResponse, error) {
	c := u.controller
	if id := c.identity(); id.Node == 0 || r.ClusterId != id.ClusterID || raft.NodeID(r.NodeId) != id.Node {
		return nil, status.Errorf(codes.Unavailable, "the call is for node %d of cluster %.64q, and this is node %d of cluster %q", r.NodeId, r.ClusterId, id.Node, id.ClusterID)
	}
	if err := c.options.Levels.Prepare(r.Level); err != nil {
		return nil, toStatus(err)
	}
	response := c.ownLevels()
	if r.Level == 0 && c.options.ClientsWithoutUser != nil {
		response.Clients = c.options.ClientsWithoutUser()
	}
	return response, nil
}

// Upgrade reports the feature levels. If the request sets Finish, it also raises the level of the cluster.
func (u upgradesServer) Upgrade(ctx context.Context, r *flotillav1.UpgradeRequest) (*flotillav1.UpgradeStatus, error) {
	c := u.controller
	return forwardTo(ctx, c, func(ctx context.Context) (*flotillav1.UpgradeStatus, error) {
		if r.Finish {
			return c.finishUpgrade(ctx, UpgradeOrder{Initiator: fmt.Sprintf("an operator at node %d", c.self()),
				Caller: access.CallerOf(ctx).Name(), AdoptClients: r.AdoptClients, Force: r.Force})
		}
		return u.status(ctx)
	}, func(ctx context.Context, conn grpc.ClientConnInterface) (*flotillav1.UpgradeStatus, error) {
		return flotillav1.NewUpgradesClient(conn).Upgrade(ctx, r)
	})
}

// status reports the feature levels at the leader.
func (u upgradesServer) status(ctx context.Context) (*flotillav1.UpgradeStatus, error) {
	c := u.controller
	s, err := c.leaderState(ctx)
	if err != nil {
		return nil, err
	}
	levels := askMembers(ctx, newClusterLevels(s.Map(), s), localUpgradeSteps{c})
	levels.reviewAccess(s, UpgradeOrder{})
	answer := levels.status()
	if levels.blocked() {
		return answer, nil
	}
	return c.withGroups(ctx, s, answer), nil
}

// finishUpgrade runs RaiseClusterLevel on this node. Concurrent calls run one after another.
func (c *Controller) finishUpgrade(ctx context.Context, o UpgradeOrder) (*flotillav1.UpgradeStatus, error) {
	select {
	case c.upgradeSem <- struct{}{}:
		defer func() { <-c.upgradeSem }()
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	answer, s, err := RaiseClusterLevel(ctx, localUpgradeSteps{c}, o)
	if err != nil || s == nil {
		return answer, err
	}
	return c.withGroups(ctx, s, answer), nil
}

// UpgradeSteps are the actions with which the leader of the config group raises the feature level.
type UpgradeSteps interface {
	// LatestState returns the latest state. It fails if this node does not lead the config group.
	LatestState(ctx context.Context) (*topology.State, error)
	// AskLevels asks the nodes in parallel which levels they support. If level is not 0, they also prepare for it.
	// It returns one result for each node.
	AskLevels(ctx context.Context, nodes []raft.NodeID, level uint32) []LevelAnswer
	// PrepareOwn marks the files of the leader's own node with the level.
	PrepareOwn(level uint32) error
	// RaiseLevel commits the level.
	RaiseLevel(ctx context.Context, c topology.RaiseLevel) error
}

// LevelAnswer is a node's response to PrepareLevel, or the error of that call.
type LevelAnswer struct {
	Answer *flotillav1.PrepareLevelResponse
	Err    error
}

// UpgradeOrder is a request to raise the feature level.
type UpgradeOrder struct {
	// Level is the level to reach. Zero selects the highest that any node supports.
	Level uint32
	// Initiator says who asked for the upgrade, and appears in the raise-level event.
	Initiator string
	// Caller is the name of the operator's certificate, which is never locked out.
	Caller string
	// AdoptClients and Force are as in flotillav1.UpgradeRequest.
	AdoptClients, Force bool
}

// RaiseClusterLevel raises the cluster's feature level. If a node or a client blocks the upgrade, the level stays
// unchanged, and the returned status names it. The returned state is nil in that case, and otherwise has the new level.
func RaiseClusterLevel(ctx context.Context, steps UpgradeSteps, o UpgradeOrder) (answer *flotillav1.UpgradeStatus, s *topology.State, err error) {
	var accessChanges []string
	for {
		s, err = steps.LatestState(ctx)
		if err != nil {
			return nil, nil, err
		}
		levels := askMembers(ctx, newClusterLevels(s.Map(), s), steps)
		if o.Level != 0 {
			levels.targetLevel = o.Level
		}
		if levels.targetLevel <= levels.level {
			answer = levels.status()
			answer.AccessChanges = accessChanges
			return answer, s, nil
		}
		levels.reviewAccess(s, o)
		if !levels.blocked() {
			// Prepare this node first, so that it knows to complete the upgrade after an interruption.
			err = steps.PrepareOwn(levels.targetLevel)
			if err != nil {
				return nil, nil, err
			}
			levels.ask(ctx, steps, levels.targetLevel)
		}
		if levels.blocked() {
			return levels.status(), nil, nil
		}
		err = steps.RaiseLevel(ctx, topology.RaiseLevel{Level: levels.targetLevel, Nodes: levels.ids(), By: o.Initiator, Protection: levels.access.protection})
		if err == nil {
			accessChanges = levels.access.changes
		}
		var stale *topology.StaleError
		// Retry after a StaleError: another node has joined, or another leader has raised the level first.
		if err != nil && !errors.As(err, &stale) {
			return nil, nil, err
		}
	}
}

// localUpgradeSteps implements UpgradeSteps for this node.
type localUpgradeSteps struct{ c *Controller }

// LatestState implements UpgradeSteps.
func (a localUpgradeSteps) LatestState(ctx context.Context) (*topology.State, error) {
	return a.c.leaderState(ctx)
}

// PrepareOwn implements UpgradeSteps.
func (a localUpgradeSteps) PrepareOwn(level uint32) error { return a.c.options.Levels.Prepare(level) }

// RaiseLevel implements UpgradeSteps.
func (a localUpgradeSteps) RaiseLevel(ctx context.Context, c topology.RaiseLevel) error {
	_, err := a.c.propose(ctx, c)
	if err == nil {
		a.c.logger.Info("raised the feature level of the cluster", "level", c.Level)
	}
	return err
}

// clusterLevels holds the feature levels that the members of the cluster have reported.
type clusterLevels struct {
	// level is the cluster's current level.
	level uint32
	// targetLevel is the level to raise the cluster to.
	targetLevel uint32
	nodes       []*memberLevels
	// access is zero unless the cluster is about to reach level 9.
	access accessReview
}

// memberLevels is a member of the cluster with its response.
type memberLevels struct {
	id   raft.NodeID
	name string
	// version is the version that the node has registered, or empty if that is unknown.
	version string
	// downSince is when the node went down, or zero if it is not known to be down.
	downSince time.Time
	// response is the node's last response, or nil.
	response *flotillav1.PrepareLevelResponse
	// err is the error of the last request.
	err error
}

// newClusterLevels lists the members in a map, without responses. s is the state that the map was made
// from, or nil.
func newClusterLevels(m *shardmap.Map, s *topology.State) *clusterLevels {
	levels := &clusterLevels{level: max(protocol.Lowest, m.Level)}
	for _, n := range m.Nodes {
		if n.State == shardmap.NodeRemoved {
			continue
		}
		node := &memberLevels{id: n.ID, name: n.Name}
		if s != nil {
			registered := s.Nodes[slices.IndexFunc(s.Nodes, func(r topology.Node) bool { return r.ID == n.ID })]
			node.version = releaseOf(registered.Version)
			if n.State == shardmap.NodeDown {
				node.downSince = time.UnixMilli(registered.Since)
			}
		}
		levels.nodes = append(levels.nodes, node)
	}
	return levels
}

// releaseOf returns the version that a node has registered. The first release registers Go's build version, such as
// "devel", so such a version is reported as the first release. The versions of later releases begin with a digit.
func releaseOf(registered string) string {
	startsWithDigit := registered != "" && registered[0] >= '0' && registered[0] <= '9'
	if registered == "" || startsWithDigit {
		return registered
	}
	return protocol.Release(protocol.Lowest)
}

// askMembers asks all members which levels they support, and sets targetLevel to the highest level that any of them supports.
func askMembers(ctx context.Context, levels *clusterLevels, steps UpgradeSteps) *clusterLevels {
	levels.ask(ctx, steps, 0 /* level */)
	levels.targetLevel = levels.level
	for _, n := range levels.nodes {
		levels.targetLevel = max(levels.targetLevel, n.response.GetHighest())
	}
	return levels
}

// ask asks all members for their levels, and has them prepare for the given level unless it is 0. A member whose call
// fails keeps its previous response.
func (s *clusterLevels) ask(ctx context.Context, steps UpgradeSteps, level uint32) {
	for i, a := range steps.AskLevels(ctx, s.ids(), level) {
		s.nodes[i].err = a.Err
		if a.Err == nil {
			s.nodes[i].response = a.Answer
		}
	}
}

// AskLevels implements UpgradeSteps.
func (a localUpgradeSteps) AskLevels(ctx context.Context, nodes []raft.NodeID, level uint32) []LevelAnswer {
	timeout := levelAskTimeout
	if level != 0 {
		timeout = levelPrepareTimeout
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	answers, slots := make([]LevelAnswer, len(nodes)), make(chan struct{}, levelAsksMax)
	var requests sync.WaitGroup
	for i, n := range nodes {
		slots <- struct{}{}
		requests.Go(func() {
			defer func() { <-slots }()
			answers[i].Answer, answers[i].Err = a.c.askLevel(ctx, n, level)
		})
	}
	requests.Wait()
	return answers
}

// firstReleaseResponse stands in for the response of a node of release 0.1.0, which lacks the Upgrades service. If that
// node counted as silent, --upgrade-data would raise the cluster past it while it still runs.
var firstReleaseResponse = flotillav1.PrepareLevelResponse{Highest: protocol.Lowest, Prepared: protocol.Lowest, Version: protocol.Release(protocol.Lowest)}

func (c *Controller) askLevel(ctx context.Context, node raft.NodeID, level uint32) (*flotillav1.PrepareLevelResponse, error) {
	id := c.identity()
	request := &flotillav1.PrepareLevelRequest{ClusterId: id.ClusterID, NodeId: uint64(node), Level: level}
	if node == id.Node {
		return upgradesServer{controller: c}.PrepareLevel(ctx, request)
	}
	return askAnyAddress(ctx, c.Conns(node), request, grpc.WaitForReady(c.options.Alive(node)))
}

// askAnyAddress calls a node at all its addresses in parallel, because an outdated address may never respond. For a
// node that is alive, callers pass grpc.WaitForReady, because the connection may be backing off after the node has
// restarted.
func askAnyAddress(ctx context.Context, conns []grpc.ClientConnInterface, request *flotillav1.PrepareLevelRequest, options ...grpc.CallOption) (*flotillav1.PrepareLevelResponse, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	answers := make([]LevelAnswer, len(conns))
	var requests sync.WaitGroup
	for i, conn := range conns {
		requests.Go(func() {
			answers[i].Answer, answers[i].Err = flotillav1.NewUpgradesClient(conn).PrepareLevel(ctx, request, options...)
			if answers[i].Err == nil {
				cancel()
			}
		})
	}
	requests.Wait()
	lastErr := errors.New("its address is not known")
	var oldRelease *flotillav1.PrepareLevelResponse
	for i, a := range answers {
		switch code := status.Code(a.Err); {
		case code == codes.OK:
			return a.Answer, nil
		case code == codes.Unimplemented:
			oldRelease = &firstReleaseResponse
		case i == 0 || code != codes.DeadlineExceeded:
			// Prefer any other error to a timeout, which says less.
			lastErr = errors.New(status.Convert(a.Err).Message())
		}
	}
	if oldRelease != nil {
		return oldRelease, nil
	}
	return nil, lastErr
}

// problem returns why a node blocks the upgrade, or "" if it does not.
func (s *clusterLevels) problem(n *memberLevels) string {
	switch {
	case s.targetLevel <= s.level:
		return ""
	case n.response == nil && n.downSince.IsZero():
		return fmt.Sprintf("it does not answer (%v). Start it with %s; if it is lost for good, run `flotilla node remove %s`", n.err, releaseFor(s.targetLevel), n.name)
	case n.response == nil:
		return fmt.Sprintf("it has been down for %v. Start it with %s; if it is lost for good, run `flotilla node remove %s`",
			max(0, time.Since(n.downSince)).Round(time.Second), releaseFor(s.targetLevel), n.name)
	case n.response.Highest < s.targetLevel:
		return fmt.Sprintf("it runs version %s: restart it with %s", n.response.Version, releaseFor(s.targetLevel))
	case n.err != nil:
		return fmt.Sprintf("it could not prepare its files: %v", n.err)
	}
	return ""
}

// releaseFor names the releases that support a level.
func releaseFor(level uint32) string {
	if release := protocol.Release(level); release != "" {
		return "release " + release + " or later"
	}
	return "a newer release"
}

// reviewAccess checks whom the upgrade would lock out. It needs the responses of all nodes.
func (s *clusterLevels) reviewAccess(state *topology.State, o UpgradeOrder) {
	if s.level < protocol.Level9 && s.targetLevel >= protocol.Level9 && !s.blocked() {
		s.access = reviewAccess(state, s.nodes, o)
	}
}

// blocked reports whether any node, user or client blocks the upgrade.
func (s *clusterLevels) blocked() bool {
	return len(s.access.obstacles) > 0 || slices.ContainsFunc(s.nodes, func(n *memberLevels) bool { return s.problem(n) != "" })
}

func (s *clusterLevels) ids() []raft.NodeID {
	ids := make([]raft.NodeID, len(s.nodes))
	for i, n := range s.nodes {
		ids[i] = n.id
	}
	return ids
}

func (s *clusterLevels) status() *flotillav1.UpgradeStatus {
	w := &flotillav1.UpgradeStatus{Level: s.level, Next: s.targetLevel, WaitingFor: slices.Clone(s.access.obstacles)}
	for _, n := range s.nodes {
		node := &flotillav1.NodeLevel{NodeId: uint64(n.id), Name: n.name, Version: n.version, Problem: s.problem(n)}
		if n.response != nil {
			node.Version, node.Highest, node.Prepared = n.response.Version, n.response.Highest, n.response.Prepared
		}
		w.Nodes = append(w.Nodes, node)
		if node.Problem != "" {
			w.WaitingFor = append(w.WaitingFor, fmt.Sprintf("node %d (%s): %s", n.id, n.name, node.Problem))
		}
	}
	return w
}

// withGroups adds to the status the groups whose log does not have the cluster's level yet.
func (c *Controller) withGroups(ctx context.Context, s *topology.State, w *flotillav1.UpgradeStatus) *flotillav1.UpgradeStatus {
	m := s.Map()
	for _, g := range groupStatuses(m, c.collect(ctx, m, new(flotillav1.GetNodeReportRequest))) {
		lagging := &flotillav1.GroupLevel{Group: g.Id, Level: g.Level}
		switch {
		case g.Level >= w.Level, raft.GroupID(g.Id) == raft.ConfigGroup, g.Level == 0 && g.LeaderNode != 0:
			continue
		case g.LeaderNode == 0:
			lagging.Problem = "it has no leader; it gets the level as soon as a majority of its replicas runs"
		}
		w.Groups = append(w.Groups, lagging)
		w.WaitingFor = append(w.WaitingFor, strings.TrimSuffix(fmt.Sprintf("group %d to get level %d: %s", g.Id, w.Level, lagging.Problem), ": "))
	}
	return w
}

// completeUpgrade raises the feature level if a node is already prepared for a higher one. That happens if an
// upgrade was interrupted, or if the config group was recovered from a state before the upgrade.
func (l *reconcilerLoop) completeUpgrade(ctx context.Context, now time.Time, state *topology.State) {
	preparedLevel := l.c.options.Levels.Prepared()
	l.mu.Lock()
	for _, n := range l.reports {
		preparedLevel = max(preparedLevel, n.report.GetLevel())
	}
	l.mu.Unlock()
	if state.Has(preparedLevel) || now.Sub(l.upgradeTriedAt) < completeUpgradeEvery {
		return
	}
	l.upgradeTriedAt = now
	l.calls.Go(func() {
		ctx, cancel := context.WithTimeout(ctx, levelAskTimeout+levelPrepareTimeout+proposeTimeout)
		defer cancel()
		initiator := fmt.Sprintf("node %d, because a node was prepared for it already", l.c.self())
		if _, err := l.c.finishUpgrade(ctx, UpgradeOrder{Level: preparedLevel, Initiator: initiator}); err != nil && ctx.Err() == nil {
			l.c.logger.Info("cannot complete the upgrade yet", "level", preparedLevel, "error", err)
		}
	})
}
