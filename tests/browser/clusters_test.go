//go:build browser

package browser

import (
	"fmt"
	"math"
	"math/rand/v2"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/version"
	"github.com/flotilla-kv/flotilla/internal/ops/console"
)

const (
	second = int64(1000)
	minute = 60 * second
	gib    = int64(1) << 30
)

// nowMs is the current time in all test states. Like all times here, it is in milliseconds.
var nowMs = time.Now().UnixMilli() / second * second

// hostileName is a key name that would run a script if the page treated it as HTML.
const hostileName = `<img src=x onerror=alert(1)>`

// healthy returns a cluster of 5 nodes in 3 zones, with 4 data groups.
func healthy() *console.State {
	s := healthyOfSize(5 /* nodes */, 4 /* groups */, 256 /* shards */)
	s.Loads[7] = console.Load{Reads: 8100, Writes: 1100, Bytes: 410_000, Keys: []console.HotKey{
		{Name: "cart:{7781}:total", Share: 62, Type: "string", Size: 12},
		{Name: "leaderboard:eu", Share: 21, Type: "zset", Size: 48_210},
	}}
	assignShard(s, 7 /* shard */, 3 /* to */)
	s.Rates = make(map[uint64]float64)
	for shard, load := range s.Loads {
		s.Rates[s.Shards[shard]] += float64(load.Reads + load.Writes)
	}
	assignShard(s, 19 /* shard */, 3 /* to */)
	s.Moves[12] = console.Move{Shard: 7, From: 2, To: 3, Phase: "done", Percent: 100, Bytes: 48 << 20, Pause: 2100, Verified: true,
		Reason: "group 2 had 2.4 times the load of group 3", Started: nowMs - 4*minute, Ended: nowMs - 4*minute + 900}
	s.Moves[13] = console.Move{Shard: 19, From: 2, To: 3, Phase: "done", Percent: 100, Bytes: 31 << 20, Pause: 1700, Verified: true,
		Reason: "group 2 had 2.4 times the load of group 3", Started: nowMs - 3*minute, Ended: nowMs - 3*minute + 700}
	s.Events = map[uint64]console.Event{
		38: {Time: nowMs - 52*minute, Kind: "node-state", Subject: "node 5", Reason: "node 5 answers again after 41s"},
		41: {Time: nowMs - 4*minute, Kind: "move", Subject: "shard 7", Reason: "group 2 had 2.4 times the load of group 3", Decision: 12},
		42: {Time: nowMs - 4*minute + 900, Kind: "move-done", Subject: "shard 7", Reason: "group 3 serves it; both copies had the same digest", Decision: 12},
		43: {Time: nowMs - 3*minute, Kind: "move", Subject: "shard 19", Reason: "group 2 had 2.4 times the load of group 3", Decision: 12},
		44: {Time: nowMs - 3*minute + 700, Kind: "move-done", Subject: "shard 19", Reason: "group 3 serves it; both copies had the same digest", Decision: 12},
		45: {Time: nowMs - minute, Kind: "transfer-leader", Subject: "group 4", Reason: "node 4 is preferred: it leads the fewest groups", Decision: 13},
	}
	return s
}

// healthyOfSize returns a healthy cluster of the given size. The number of groups does not include the config group.
func healthyOfSize(nodes, groups, shards int) *console.State {
	random := rand.New(rand.NewPCG(1, 2))
	s := &console.State{
		Cluster: "7c1e0d52", NodeName: "n1", Version: version.Number, Config: 9, Now: nowMs,
		Health: console.Health{Level: "ok", Summary: fmt.Sprintf("All %d groups serve, and all %d nodes are up. The data survives 1 more node failure.", groups, nodes)},
		Nodes:  make(map[uint64]console.Node), Groups: make(map[uint64]console.Group), Shards: make(console.ShardTable, shards),
		Loads: make(map[uint64]console.Load), Moves: make(map[uint64]console.Move), Events: make(map[uint64]console.Event), History: history(),
	}
	for i := range nodes {
		id := uint64(i + 1)
		s.Nodes[id] = console.Node{Name: fmt.Sprintf("n%d", id), Zone: string(rune('a' + i%3)), State: "up", Addr: fmt.Sprintf("10.0.0.%d:7000", id),
			Resp: fmt.Sprintf("10.0.0.%d:7002", id), HTTP: fmt.Sprintf("10.0.0.%d:7003", id), Version: version.Number,
			Disk:  console.Disk{Free: (310 - 23*int64(i%9)) * gib, Total: 480 * gib},
			Usage: console.Usage{CPU: 140 + 30*(id%4), Cores: 8, Memory: (40 + id%5) << 27, MemoryLimit: 16 << 30, Started: nowMs - 9*24*60*minute}}
	}
	for i := range groups + 1 {
		g := console.Group{Quorum: true}
		for r := range min(3, nodes) {
			id := uint64((i+r)%nodes + 1)
			node := s.Nodes[id]
			node.Replicas++
			role := "follower"
			if r == 0 {
				g.Leader, role = id, "leader"
				node.Leaders++
			}
			s.Nodes[id] = node
			g.Replicas = append(g.Replicas, console.Replica{Node: id, Role: role})
		}
		s.Groups[uint64(i+1)] = g
	}
	for i := range shards {
		shard, group := uint64(i), uint64(i%groups+2)
		s.Shards[shard] = group
		g := s.Groups[group]
		g.Shards++
		s.Groups[group] = g
		if random.IntN(5) > 0 {
			s.Loads[shard] = console.Load{Reads: truncate(90 * math.Exp(random.NormFloat64())), Writes: truncate(25 * math.Exp(random.NormFloat64())), Bytes: 20_000}
		}
	}
	return s
}

// assignShard makes a group the owner of a shard.
func assignShard(s *console.State, shard, to uint64) {
	from := s.Shards[shard]
	for group, n := range map[uint64]uint64{from: s.Groups[from].Shards - 1, to: s.Groups[to].Shards + 1} {
		g := s.Groups[group]
		g.Shards = n
		s.Groups[group] = g
	}
	s.Shards[shard] = to
}

func truncate(f float64) uint64 { return uint64(f) }

// history returns an hour of load samples, one for every 10 seconds.
func history() map[int64]console.Sample {
	random := rand.New(rand.NewPCG(3, 4))
	samples := make(map[int64]console.Sample)
	for i := range 360 {
		wave := 1 + 0.25*math.Sin(float64(i)/40) + 0.06*random.NormFloat64()
		samples[nowMs-int64(359-i)*10*second] = console.Sample{Reads: 31_000 * wave, Writes: 7_400 * wave, Others: 300,
			Median: int64(310 * wave), P99: int64(1900 * wave * math.Exp(0.2*random.NormFloat64()))}
	}
	return samples
}

// withDeadNode returns the healthy cluster two minutes after node 3 has died.
func withDeadNode() *console.State {
	s := healthy()
	s.Health = console.Health{Level: "problem", Summary: "All 4 groups serve. n3 has been down for 2 min, its replicas move in 3 min. The data survives no further node failure.", Problems: []console.Problem{
		{Level: "problem", Text: "Node 3 (n3, 10.0.0.3:7000) is down", Command: "flotilla explain node n3", Node: 3},
		{Level: "problem", Text: "Groups 1-3 have 2 of 3 copies, and another node failure may stop requests: start node 3 (n3) again, or wait until other nodes have the copies",
			Command: "flotilla status"}}}
	n := s.Nodes[3]
	n.State, n.DownSince, n.ReplacedAt, n.Leaders, n.Replicas, n.Disk = "down", nowMs-2*minute, nowMs+3*minute, 0, -1, console.Disk{}
	n.Usage = console.Usage{}
	s.Nodes[3] = n
	for id, g := range s.Groups {
		for i, r := range g.Replicas {
			if r.Node == 3 {
				g.Replicas[i] = console.Replica{Node: 3, Role: "follower", Lag: -1}
			} else if g.Leader == 3 {
				g.Leader = r.Node
				g.Replicas[i].Role = "leader"
			}
		}
		s.Groups[id] = g
	}
	return s
}

// withoutQuorum returns the cluster after a second node of group 3 has died.
func withoutQuorum() *console.State {
	s := withDeadNode()
	s.Health = console.Health{Level: "problem", Summary: "Group 3 does not serve, the other 3 do. n3 has been down for 2 min. n4 has been down for 20 s.", Problems: []console.Problem{
		{Level: "problem", Text: "Group 3 has no quorum, so its 64 shards are not available. Start its nodes again. If they are lost for good, recover the group",
			Command: "flotilla group recover 3", Group: 3},
		{Level: "warning", Text: "n3 has been down for 2 min", Command: "flotilla explain node n3", Node: 3},
		{Level: "warning", Text: "n4 has been down for 20 s", Command: "flotilla explain node n4", Node: 4}}}
	n := s.Nodes[4]
	n.State, n.DownSince, n.Leaders, n.Replicas, n.Disk = "down", nowMs-20*second, 0, -1, console.Disk{}
	s.Nodes[4] = n
	s.Groups[3] = console.Group{Shards: 64, Replicas: []console.Replica{{Node: 3, Role: "follower", Lag: -1}, {Node: 4, Role: "follower", Lag: -1}, {Node: 5, Role: "follower"}}}
	return s
}

// withMoves returns a cluster with one move in progress and one that is stuck.
func withMoves() *console.State {
	s := healthy()
	s.Health = console.Health{Level: "warning", Summary: "All 4 groups serve, and all 5 nodes are up.", Problems: []console.Problem{
		{Level: "warning", Text: "The move of shard 31 to group 2 has been under way for 6 min and waits for room on the disk of n2", Command: "flotilla explain shard 31", Move: 15}}}
	s.Moves[14] = console.Move{Shard: 40, From: 2, To: 5, Phase: "importing", Percent: 42, Bytes: 1200 << 20, Reason: "group 5 was added", Started: nowMs - 8*second}
	s.Moves[15] = console.Move{Shard: 31, From: 5, To: 2, Phase: "importing", Percent: 3, Bytes: 800 << 20, Waiting: "room on the disk of n2", Reason: "an operator ordered it", Started: nowMs - 6*minute}
	s.Queue = console.Queue{Text: "2 shards: 2 running", Shards: console.StageCounts{Running: 2}, Copies: []console.Copy{
		{Stage: "running", Urgency: "balancing", Shard: new(uint64(40)), From: 2, Group: 5, Move: 14},
		{Stage: "running", Urgency: "order", Shard: new(uint64(31)), From: 5, Group: 2, Move: 15}}}
	return s
}
