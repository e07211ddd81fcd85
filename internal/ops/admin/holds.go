package admin

import (
	"context"

	"google.golang.org/grpc"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
)

// CallHolds is like [Call], for the Holds service.
func CallHolds[Q any](ctx context.Context, c *Client,
	method func(flotillav1.HoldsClient, context.Context, Q, ...grpc.CallOption) (*flotillav1.HoldsResponse, error), request Q,
) (*flotillav1.HoldsResponse, error) {
	return CallService(ctx, c, c.timeoutPerServer(), flotillav1.NewHoldsClient,
		func(ctx context.Context, stub flotillav1.HoldsClient) (*flotillav1.HoldsResponse, error) {
			return method(stub, ctx, request)
		})
}
