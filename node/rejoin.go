package node

import (
	"context"
	"fmt"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/tick"
	"github.com/flotilla-kv/flotilla/node/internal/rejoin"
)

// DeleteData deletes a node's data, so that the next start in this data dir makes a new node. The
// node must not run, and the cluster must have removed it. If the process ends too early, the next
// Start completes the deletion. Files that the node has not made stay.
func DeleteData(dataDir string) error { return rejoin.DeleteData(dataDir) }

// removedTimeout limits the duration of IsRemoved.
const removedTimeout = 5 * time.Second

// IsRemoved asks the config group whether an operator has removed this node from the cluster. Only
// then is its data of no use. shardctrler.ErrNodeRemoved from Failed does not prove it: the cluster
// may also have forgotten the node in a recovery.
func (n *Node) IsRemoved(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, removedTimeout)
	defer cancel()
	removed, err := n.ctrl.IsRemoved(ctx)
	if err != nil {
		n.logger.Warn("could not ask whether the cluster has removed this node", "error", err)
	}
	return removed
}

// gossipTimeout is how long CheckDataIsSpare waits for gossip, which knows no other node right after a start.
const gossipTimeout = 15 * time.Second

// gossipCheckEvery is how often it looks at gossip meanwhile.
const gossipCheckEvery = 500 * time.Millisecond

// CheckDataIsSpare checks that the cluster no longer needs the data of this node, which was removed. The cluster may
// have lost its own copies since the removal. So if the node still has replicas, the check fails unless a majority of
// each group is alive. It covers all groups, because shards may have moved.
func (n *Node) CheckDataIsSpare(ctx context.Context) error {
	if len(n.stores.log.Replicas()) == 0 {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, gossipTimeout)
	defer cancel()
	m, err := n.ctrl.GetMap(ctx, &flotillav1.GetMapRequest{Linearizable: true, AnyHash: true})
	if err != nil {
		return fmt.Errorf("the config group does not answer: %w", err)
	}
	for {
		if err := rejoin.CheckMajorities(m.GetClusterId(), m.GetGroups(), n.gossip.Members()); err == nil || tick.Sleep(ctx, gossipCheckEvery) != nil {
			return err
		}
	}
}
