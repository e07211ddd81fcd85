package admin

import (
	"context"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
)

// Copies returns the queue of copies.
func (c *Client) Copies(ctx context.Context, r *flotillav1.ListCopiesRequest) (*flotillav1.ListCopiesResponse, error) {
	return CallService(ctx, c, c.timeoutPerServer(), flotillav1.NewCopiesClient,
		func(ctx context.Context, stub flotillav1.CopiesClient) (*flotillav1.ListCopiesResponse, error) {
			return stub.ListCopies(ctx, r)
		})
}
