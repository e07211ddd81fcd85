package shardctrler

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// silentCheckEvery is the interval at which unresponsive nodes are checked again.
const silentCheckEvery = 50 * time.Millisecond

// recordSilent waits up to aliveFor for unresponsive nodes, marks those that stay silent as down, and returns
// the resulting state. The planner does the same, but only after topology.DownAfter. But `flotilla status` shows such
// nodes as down at once, so orders must not treat them as running in the meantime.
func (c *Controller) recordSilent(ctx context.Context, s *topology.State) (*topology.State, error) {
	isDownOrResponds := func(n topology.Node) bool {
		return !s.IsUp(n.ID) || n.ID == c.self() || c.options.Alive(n.ID)
	}
	silentNodes := slices.DeleteFunc(slices.Clone(s.Nodes), isDownOrResponds)
	for began := time.Now(); len(silentNodes) > 0 && time.Since(began) < aliveFor; silentNodes = slices.DeleteFunc(silentNodes, isDownOrResponds) {
		sleep(ctx, silentCheckEvery)
		if ctx.Err() != nil {
			return nil, ctx.Err()
		}
	}
	if len(silentNodes) == 0 {
		return s, nil
	}
	var commit topology.Commit
	for _, n := range silentNodes {
		commit.Operations = append(commit.Operations, topology.Operation{Body: topology.SetNodeState{Node: n.ID, State: shardmap.NodeDown},
			Reason: fmt.Sprintf("no message from it for %v, and an operator asks for it", aliveFor)})
	}
	if _, err := c.propose(ctx, commit); err != nil {
		return nil, err
	}
	return c.latestState(ctx)
}
