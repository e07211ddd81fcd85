package admin

import (
	"context"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
)

// PlanRemake checks a selection of shards as a whole, and returns which of them are lost. It changes nothing.
func (c *Client) PlanRemake(ctx context.Context, selection *flotillav1.RemakeShards) (*flotillav1.RemakePlan, error) {
	request := &flotillav1.ChangeClusterRequest{DryRun: true, Change: &flotillav1.ChangeClusterRequest_RemakeShards{RemakeShards: selection}}
	response, err := Call(ctx, c, flotillav1.ClusterClient.ChangeCluster, request)
	return response.GetRemake(), err
}

// Remake has the lost shards of a plan created again without keys. It leaves alone those that were lost later.
func (c *Client) Remake(ctx context.Context, plan *flotillav1.RemakePlan) error {
	change := &flotillav1.ChangeClusterRequest_RemakeShards{RemakeShards: &flotillav1.RemakeShards{Shards: plan.Lost}}
	_, err := Call(ctx, c, flotillav1.ClusterClient.ChangeCluster, &flotillav1.ChangeClusterRequest{Change: change})
	return err
}
