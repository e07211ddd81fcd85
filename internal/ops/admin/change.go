package admin

import (
	"context"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/tick"
)

// abortedPause is the time before an aborted order is sent again. Each attempt asks all nodes for their reports.
const abortedPause = 500 * time.Millisecond

// ChangeCluster sends an order. While the cluster aborts it for a passing reason, such as an election, ChangeCluster
// sends it again, for up to CallTimeout. Each attempt is a new order, because the refusal of an order is final.
func (c *Client) ChangeCluster(ctx context.Context, r *flotillav1.ChangeClusterRequest) (*flotillav1.ChangeClusterResponse, error) {
	for began := time.Now(); ; {
		isAborted := false
		send := func(ctx context.Context, cluster flotillav1.ClusterClient) (*flotillav1.ChangeClusterResponse, error) {
			response, err := cluster.ChangeCluster(ctx, r)
			isAborted = status.Code(err) == codes.Aborted
			return response, err
		}
		response, err := CallService(ctx, c, c.timeoutPerServer(), flotillav1.NewClusterClient, send)
		if !isAborted || time.Since(began) >= CallTimeout || tick.Sleep(ctx, abortedPause) != nil {
			return response, err
		}
	}
}
