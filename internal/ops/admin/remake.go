package admin

import (
	"context"
	"errors"
	"fmt"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/phrase"
	"github.com/flotilla-kv/flotilla/internal/base/tick"
)

// Below feature level 6, each shard needs an order of its own, and a group's report that crosses an order can undo it.
// So Remake waits for the groups, and repeats the orders that were undone.
const (
	remakePassesMax = 10
	remakePollsMax  = 150
	remakePoll      = 200 * time.Millisecond
)

// PlanRemake checks a selection of shards as a whole, and returns which of them are lost. It changes nothing.
func (c *Client) PlanRemake(ctx context.Context, selection *flotillav1.RemakeShards) (*flotillav1.RemakePlan, error) {
	request := &flotillav1.ChangeClusterRequest{DryRun: true, Change: &flotillav1.ChangeClusterRequest_RemakeShards{RemakeShards: selection}}
	response, err := Call(ctx, c, flotillav1.ClusterClient.ChangeCluster, request)
	if err == nil && response.GetRemake() == nil {
		err = errors.New("the leader of the config group runs a release before 0.6.0, which cannot check shards in advance: " +
			"upgrade the nodes, or name one shard in each command")
	}
	return response.GetRemake(), err
}

// RemakeShard has one lost shard created again without keys. It works with every release.
func (c *Client) RemakeShard(ctx context.Context, shard uint64) error {
	change := &flotillav1.ChangeClusterRequest_RemakeShard{RemakeShard: shard}
	_, err := Call(ctx, c, flotillav1.ClusterClient.ChangeCluster, &flotillav1.ChangeClusterRequest{Change: change})
	return err
}

// Remake has the lost shards of a plan created again without keys. It leaves alone those that were lost later.
func (c *Client) Remake(ctx context.Context, plan *flotillav1.RemakePlan) error {
	if plan.OneByOne {
		return c.remakeOneByOne(ctx, plan.Lost)
	}
	change := &flotillav1.ChangeClusterRequest_RemakeShards{RemakeShards: &flotillav1.RemakeShards{Shards: plan.Lost}}
	_, err := Call(ctx, c, flotillav1.ClusterClient.ChangeCluster, &flotillav1.ChangeClusterRequest{Change: change})
	return err
}

func (c *Client) remakeOneByOne(ctx context.Context, shards []uint64) error {
	lost := shards
	for range remakePassesMax {
		for _, shard := range lost {
			if err := c.RemakeShard(ctx, shard); err != nil {
				return fmt.Errorf("stopped at shard %d, so run the command again for the rest: %w", shard, err)
			}
		}
		var err error
		lost, err = c.awaitRemakes(ctx, shards)
		if err != nil || len(lost) == 0 {
			return err
		}
	}
	return fmt.Errorf("%s still lost: run the command again", phrase.Plural(len(lost), "shard is", "shards are"))
}

// awaitRemakes waits for a while until the groups have carried out their orders, and returns the shards that are lost.
func (c *Client) awaitRemakes(ctx context.Context, shards []uint64) (lost []uint64, err error) {
	for polls := 1; ; polls++ {
		plan, err := c.PlanRemake(ctx, &flotillav1.RemakeShards{Shards: shards})
		if err != nil || len(plan.Pending) == 0 || polls == remakePollsMax {
			return plan.GetLost(), err
		}
		if err := tick.Sleep(ctx, remakePoll); err != nil {
			return nil, err
		}
	}
}
