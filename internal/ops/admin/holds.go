package admin

import (
	"context"
	"errors"
	"fmt"

	"google.golang.org/grpc"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
)

// CallHolds is like [Call], for the Holds service.
func CallHolds[Q any](ctx context.Context, c *Client,
	method func(flotillav1.HoldsClient, context.Context, Q, ...grpc.CallOption) (*flotillav1.HoldsResponse, error), request Q,
) (*flotillav1.HoldsResponse, error) {
	response, err := CallService(ctx, c, c.timeoutPerServer(), flotillav1.NewHoldsClient,
		func(ctx context.Context, stub flotillav1.HoldsClient) (*flotillav1.HoldsResponse, error) {
			return method(stub, ctx, request)
		})
	if unknown, ok := errors.AsType[*unknownCallError](err); ok {
		err = fmt.Errorf("%s cannot pause moves or cancel all of them: that needs release 0.6.0 or later on all nodes, and flotilla upgrade finish", unknown.server)
	}
	return response, err
}
