//go:build browser

package browser

import (
	"fmt"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/ops/console"
)

// addLearner gives a group a replica that is being copied to a node.
func addLearner(s *console.State, group, node uint64) {
	g := s.Groups[group]
	g.Replicas = append(g.Replicas, console.Replica{Node: node, Role: "learner", Lag: -1})
	s.Groups[group] = g
}

func setNodeState(s *console.State, id uint64, state string) {
	n := s.Nodes[id]
	n.State = state
	s.Nodes[id] = n
}

// withQueue returns a cluster in which node 6 has joined, and node 5 is being drained.
func withQueue() *console.State {
	s := healthyOfSize(5 /* nodes */, 10 /* groups */, 256 /* shards */)
	joined := s.Nodes[3]
	joined.Name, joined.Leaders, joined.Replicas = "n6", 0, 1
	s.Nodes[6] = joined
	setNodeState(s, 5, "draining")
	addLearner(s, 3, 6)
	s.Health.Summary = "All 10 groups serve, and all 6 nodes are up."
	s.Health.Progress = &console.Progress{Text: "Copying 4 replicas and 70 shards: 12.0 GiB done, 36.0 GiB left, 128.0 MiB/s, about 5 min to go", Percent: 25}
	s.Moves[14] = console.Move{Shard: 40, From: 2, To: 5, Phase: "importing", Percent: 42, Bytes: 1200 << 20, Reason: "an operator wants shard 40 at group 5", Started: nowMs - 8*second}
	s.Queue = console.Queue{Text: "4 replicas and 70 shards: 2 running, 2 waiting, 70 forecast", Expected: map[uint64]uint64{6: 3},
		Shards: console.StageCounts{Running: 1, Forecast: 69}, Replicas: console.StageCounts{Running: 1, Waiting: 2, Forecast: 1},
		Copies: []console.Copy{
			{Stage: "running", Urgency: "order", Shard: new(uint64(40)), From: 2, Group: 5, Move: 14},
			{Stage: "running", Urgency: "drain", Group: 3, Node: 6, Received: 3 << 30, Bytes: 8 << 30},
			{Stage: "waiting", Urgency: "drain", Group: 4, Waiting: "its turn: node 6 (n6) receives 2 replicas", Bytes: 8 << 30},
			{Stage: "waiting", Urgency: "drain", Group: 5, Waiting: "free disk space on any node", Bytes: 8 << 30},
			{Stage: "forecast", Group: 8, Node: 6, Bytes: 8 << 30},
			{Stage: "forecast", Shard: new(uint64(0)), From: 2, Group: 12, Bytes: 300 << 20},
		}}
	return s
}

func TestTheQueue(t *testing.T) {
	s := newSite(t, healthyOfSize(5 /* nodes */, 10 /* groups */, 256 /* shards */))
	p := s.tab(1440, 1500)
	p.waitText("#replicas", "33 on 5 nodes, 6 to 7 on each", "zone a", "n5")
	s.set(withQueue())
	p.waitText("#progress", "4 replicas and 70 shards")
	p.waitText("#moves-say", "4 replicas and 70 shards: 2 running, 2 waiting, 70 forecast")
	p.waitText("#map-says", "1 moving")
	p.waitText("#moves .running", "Running 2", "shard 40 group 2 → 5 order", "42% of 1.2 GiB", "group 3 new replica → n6 drain", "3.0 GiB copied")
	p.waitText("#moves div.waiting", "Waiting 2", "group 4 new replica drain", "waits for free disk space on any node")
	p.waitText("#moves div.forecast", "Forecast 70", "shard 0 group 2 → 12", "And 68 more")
	p.waitText("#replicas", "0 replicas, 1 being copied, 3 expected", "6 replicas, draining")
	p.screenshot("queue")

	paused := withQueue()
	paused.Queue.Pause = console.Hold{Since: nowMs - 5*minute, Until: nowMs + 55*minute, User: hostileName}
	s.set(paused)
	p.waitText("#problems", "Moves are paused for another 55 min", "by the user "+hostileName, "flotilla move resume")
	p.waitText("#moves-say", "paused, ")
	p.useDarkMode()
	p.screenshot("queue-paused-dark")

	cancelled := withQueue()
	cancelled.Queue.Cancellation = console.Hold{Since: nowMs, Until: nowMs + 30*minute}
	s.set(cancelled)
	p.waitText("#problems", "Moves are cancelled for another 30 min")
}

// TestReplicasOfManyNodes checks that the picture of 200 nodes fits its panel, and that the unusual nodes stand out.
func TestReplicasOfManyNodes(t *testing.T) {
	s := healthyOfSize(200 /* nodes */, 1024 /* groups */, 1024 /* shards */)
	for id, n := range s.Nodes {
		n.Name = fmt.Sprintf("flotilla-prod-%d.storage.example.internal", id)
		s.Nodes[id] = n
	}
	setNodeState(s, 17, "down")
	setNodeState(s, 90, "draining")
	addLearner(s, 89, 120)
	s.Queue.Expected = map[uint64]uint64{120: 2, 33: 1}
	p := newSite(t, s).tab(1440, 1500)
	p.waitText("#replicas-say", "3,075 on 200 nodes, 15 to 18 on each")
	p.waitText("#replicas .down", "prod-17")
	p.waitText("#replicas .draining", "prod-90")
	if hidden := js[int](p, "(e => e.scrollHeight - e.clientHeight)(document.querySelector('#replicas .body'))"); hidden > 0 {
		t.Errorf("%d pixels of the picture need scrolling", hidden)
	}
	if n := js[int](p, "document.querySelectorAll('#replicas .body path.arrives').length"); n != 1 {
		t.Errorf("%d nodes receive a replica, want 1", n)
	}
	p.screenshot("replicas-200")
	p.useDarkMode()
	p.screenshot("replicas-200-dark")
}
