package main

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"time"

	"github.com/redis/go-redis/v9"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/tests/internal/processes"
)

// The first two groups that hold data.
const firstGroup, secondGroup = 2, 3

// flotillaMover is a cluster of Flotilla in one of the moveCases. It uses only what the latest release has too.
type flotillaMover struct {
	run   moveRun
	dir   string
	nodes *processes.Cluster
	// order begins the move of the case.
	order func()
	// placement begins with the move. isPlaced, if set, decides moveState.isPlaced.
	placement *placement
	isPlaced  func() bool
	// moveID is set if a single shard moves. lastMove is the latest news of that move.
	moveID   uint64
	lastMove *flotillav1.Move
	// nextQuestion is the earliest time at which the planner is asked again whether it has work left.
	nextQuestion time.Time
	// lastObstacle is the latest reason that it has given for not resting.
	lastObstacle string
}

func startFlotillaMover(ctx context.Context, r moveRun, dir string, s *system) (mover, *moveLoad, error) {
	m := &flotillaMover{run: r, dir: dir, nodes: newNodes(rowHarness{&s.harness}, r.build.path, dir, 0)}
	flags := slices.Concat(quietFlags, r.options.nodeFlags)
	if r.options.profileDir != "" {
		flags = append(flags, "--pprof")
	}
	m.nodes.Adjust = func(_ int, line []string) []string { return slices.Concat(line, flags) }
	m.nodes.WaitForPreferredLeaders = true
	if err := r.prepare(m, ctx); err != nil {
		return nil, nil, err
	}
	bulk := redis.NewClient(&redis.Options{Addr: m.nodes.RESP(0), Protocol: 2, ReadTimeout: requestTimeout})
	s.harness.Cleanup(func() { bulk.Close() })
	if err := r.data.load(ctx, bulk); err != nil {
		return nil, nil, err
	}
	m.nodes.Settle()
	kv, err := client.New(client.Options{Servers: m.nodes.Servers()})
	if err != nil {
		return nil, nil, err
	}
	s.close = func() { kv.Close() }
	load := newMoveLoad(r, bulk)
	load.get = func(ctx context.Context, key string) ([]byte, error) {
		item, err := kv.Get(ctx, key)
		return item.Value, err
	}
	load.put = func(ctx context.Context, key string, value []byte) error {
		_, err := kv.Put(ctx, key, value)
		return err
	}
	load.increment = func(ctx context.Context, key string) error {
		_, err := kv.Incr(ctx, key, 1)
		return err
	}
	return m, load, nil
}

func (m *flotillaMover) addNodes(count int) {
	for range count {
		n := m.nodes.Nodes[m.nodes.AddNode()]
		n.DataDir = filepath.Join(m.dir, n.Name)
	}
}

func (m *flotillaMover) bootstrap(nodes int, shape cluster.Shape) {
	m.addNodes(nodes)
	m.nodes.Bootstrap(nodes, shape)
}

// join starts further nodes, and waits until they have registered.
func (m *flotillaMover) join(count int) {
	m.addNodes(count)
	m.nodes.StartAll()
	for i := range m.nodes.Nodes {
		m.nodes.WaitReady(i)
	}
}

func (m *flotillaMover) prepareSameNodes(context.Context) error {
	m.bootstrap(3, cluster.Shape{Shards: 16, Groups: 2})
	m.nodes.SetSetting("balancing", "off")
	m.order = m.orderShardMove
	return nil
}

// prepareDifferentNodes adds the second group after three more nodes, so that the planner puts it on those.
func (m *flotillaMover) prepareDifferentNodes(ctx context.Context) error {
	m.bootstrap(3, cluster.Shape{Shards: 16, Groups: 1})
	m.nodes.SetSetting("balancing", "off")
	m.join(3)
	m.nodes.Settle()
	m.nodes.MustRun("group", "add")
	m.order = m.orderShardMove
	return retry(ctx, "the groups", func(context.Context) error {
		used := make(map[uint64]bool)
		for _, g := range m.nodes.Map().Groups {
			for _, member := range g.Members {
				if g.Id >= firstGroup {
					used[member.NodeId] = true
				}
			}
		}
		if len(used) < len(m.nodes.Nodes) {
			return fmt.Errorf("they are on only %d nodes", len(used))
		}
		return m.nodes.CheckSettled()
	})
}

func (m *flotillaMover) orderShardMove() {
	shard, group := m.nodes.Locate(movedTag)
	request := &flotillav1.MoveShardRequest{Shard: shard, ToGroup: firstGroup + secondGroup - group}
	ctx, cancel := context.WithTimeout(context.Background(), requestTimeout)
	defer cancel()
	response, err := m.nodes.ClusterClient(0).MoveShard(ctx, request)
	if err != nil {
		panic(fatalError{err})
	}
	m.moveID = response.MoveId
}

func (m *flotillaMover) prepareGrowth(context.Context) error {
	m.bootstrap(3, cluster.Shape{Shards: m.run.options.shards, Groups: setup{nodes: 3}.groups()})
	m.nodes.SetSetting("groups", "auto")
	m.order = func() {
		// The planner would otherwise begin before the first sample.
		m.nodes.SetSetting("balancing", "off")
		m.join(3)
		m.nodes.SetSetting("balancing", "on")
	}
	m.isPlaced = func() bool { return m.placement.haveTheirShare([]string{"n4", "n5", "n6"}) }
	return nil
}

func (m *flotillaMover) prepareDrainOfThree(ctx context.Context) error {
	return m.prepareDrain(ctx, "n4", "n5", "n6")
}

func (m *flotillaMover) prepareDrainOfOne(ctx context.Context) error {
	return m.prepareDrain(ctx, "n6")
}

func (m *flotillaMover) prepareDrain(ctx context.Context, names ...string) error {
	// Release 0.8.0 wants this many groups for six nodes. One is added later, because a planner would keep the number with
	// which the cluster was created.
	const groups = 12
	m.bootstrap(6, cluster.Shape{Shards: m.run.options.shards, Groups: groups - 1})
	m.nodes.MustRun("group", "add")
	m.nodes.Settle()
	m.nodes.SetSetting("groups", "auto")
	m.order = func() { m.nodes.MustRun(append([]string{"node", "drain"}, names...)...) }
	m.isPlaced = func() bool { return m.placement.areEmpty(names) }
	return retry(ctx, "the planner is not at rest", func(ctx context.Context) error { return checkNoStepsLeft(ctx, m.nodes) })
}

// prepareNewReplica arranges for a follower of the only group to be replaced by a replica on a fourth node.
func (m *flotillaMover) prepareNewReplica(context.Context) error {
	m.bootstrap(3, cluster.Shape{Shards: m.run.options.shards, Groups: 1})
	m.nodes.SetSetting("balancing", "off")
	m.join(1)
	m.nodes.Settle()
	follower := 2
	if m.nodes.Leader(firstGroup) == follower {
		follower = 1
	}
	m.order = func() { m.nodes.MustRun("node", "drain", m.nodes.Nodes[follower].Name) }
	return nil
}

func (m *flotillaMover) begin(context.Context) error {
	m.placement = newPlacement(m.nodes.Map())
	m.order()
	return nil
}

func (m *flotillaMover) processes() (all servers) {
	for i := range m.nodes.Nodes {
		all = append(all, m.nodes.Process(i))
	}
	return all
}

// poll repeats its calls if they fail, because the config group may change its leader.
func (m *flotillaMover) poll(ctx context.Context) (state moveState, err error) {
	pollOnce := m.pollPlanner
	if m.moveID != 0 {
		pollOnce = m.pollShard
	}
	err = retry(ctx, "the progress", func(ctx context.Context) (err error) {
		state, err = pollOnce(ctx)
		return err
	})
	isFailed := m.moveID != 0 && state.isDone && (m.lastMove.Phase != "done" || !m.lastMove.Verified)
	if isFailed {
		return state, fmt.Errorf("the move has ended as %v", m.lastMove)
	}
	return state, err
}

func (m *flotillaMover) pollShard(ctx context.Context) (moveState, error) {
	response, err := m.nodes.ClusterClient(0).ListMoves(ctx, &flotillav1.ListMovesRequest{Brief: true})
	if err != nil {
		return moveState{}, err
	}
	i := slices.IndexFunc(response.Moves, func(move *flotillav1.Move) bool { return move.Id == m.moveID })
	if i < 0 {
		return moveState{}, errors.New("the move is not listed")
	}
	m.lastMove = response.Moves[i]
	if m.lastMove.Ended != "" {
		return moveState{isDone: true}, nil
	}
	return moveState{stage: m.lastMove.Phase}, nil
}

func (m *flotillaMover) pollPlanner(ctx context.Context) (moveState, error) {
	admin := m.nodes.ClusterClient(0)
	moves, err := admin.ListMoves(ctx, &flotillav1.ListMovesRequest{Active: true, Brief: true})
	if err != nil {
		return moveState{}, err
	}
	shardMap, err := admin.GetMap(ctx, &flotillav1.GetMapRequest{AnyHash: true})
	if err != nil {
		return moveState{}, err
	}
	m.placement.observe(shardMap)
	state := moveState{isPlaced: m.isPlaced != nil && m.isPlaced(), copied: m.placement.copied()}
	hasLearner := func(g *flotillav1.Group) bool {
		return slices.ContainsFunc(g.Members, (*flotillav1.GroupMember).GetLearner)
	}
	switch {
	case len(moves.Moves) > 0 || moves.Planned > 0:
		state.stage = "shards"
	case slices.ContainsFunc(shardMap.Groups, hasLearner):
		state.stage = "only replicas"
	case state.copied > 0 && time.Now().After(m.nextQuestion):
		// This is the question of "flotilla move wait --balanced". It costs much more than the other calls.
		m.nextQuestion = time.Now().Add(500 * time.Millisecond)
		var queue *flotillav1.ListCopiesResponse
		queue, err = flotillav1.NewCopiesClient(m.nodes.Conn(0)).ListCopies(ctx, &flotillav1.ListCopiesRequest{Confirm: true, Limit: 1})
		state.isDone = queue.GetBalanced()
		if obstacles := queue.GetObstacles(); len(obstacles) > 0 && !state.isDone {
			m.lastObstacle = fmt.Sprintf(", last wait %q", obstacles[0].Text)
		}
	}
	return state, err
}

func (m *flotillaMover) summary() string {
	if m.moveID != 0 {
		return fmt.Sprintf("pause %.0f ms", float64(m.lastMove.PauseUs)/1000)
	}
	before, after := m.placement.first, m.nodes.Map()
	shards := 0
	for shard, assignment := range after.Shards {
		if assignment.Group != before.Shards[shard].Group {
			shards++
		}
	}
	// The config group holds no data, and the first replicas of a new group have nothing to copy.
	isOld := make(map[[2]uint64]bool)
	for _, g := range before.Groups {
		for _, member := range g.Members {
			isOld[[2]uint64{g.Id, member.ReplicaId}] = true
		}
	}
	replicas := 0
	for _, g := range after.Groups {
		for _, member := range g.Members {
			if g.Id >= firstGroup && !member.First && !isOld[[2]uint64{g.Id, member.ReplicaId}] {
				replicas++
			}
		}
	}
	leaders := make(map[uint64]bool)
	for _, g := range m.nodes.Status().Groups {
		if g.Id >= firstGroup && g.LeaderNode != 0 {
			leaders[g.LeaderNode] = true
		}
	}
	return fmt.Sprintf("%d to %d groups, %d shards and %d replicas moved, %d nodes lead%s",
		len(before.Groups)-1, len(after.Groups)-1, shards, replicas, len(leaders), m.lastObstacle)
}
