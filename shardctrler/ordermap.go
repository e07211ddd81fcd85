package shardctrler

import (
	"context"
	"strconv"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
)

// A node builds the status from its own copy of the shard map, which follows the config group in the background. An
// operator who gives a command (order) and then asks for the status expects to see its effect. So the leader names a
// revision of the map that includes the order. The node that the operator has called responds only when its map has that
// revision, or after a short time.

// revisionTrailer is the gRPC trailer with that revision, as a decimal number.
const revisionTrailer = "flotilla-map-revision"

// orderRevision is the revision of the map that another node has named in its response to an order.
type orderRevision struct{ trailer metadata.MD }

// readFrom returns a connection whose unary calls set the revision.
func (r *orderRevision) readFrom(conn grpc.ClientConnInterface) grpc.ClientConnInterface {
	return trailerConn{conn, &r.trailer}
}

// value returns the revision, or 0 if no node has named one.
func (r *orderRevision) value() uint64 {
	values := r.trailer.Get(revisionTrailer)
	if len(values) == 0 {
		return 0
	}
	revision, err := strconv.ParseUint(values[0], 10, 64)
	if err != nil {
		return 0
	}
	return revision
}

// trailerConn keeps the trailer of its latest unary call.
type trailerConn struct {
	grpc.ClientConnInterface
	trailer *metadata.MD
}

// Invoke implements grpc.ClientConnInterface.
func (c trailerConn) Invoke(ctx context.Context, method string, request, response any, options ...grpc.CallOption) error {
	return c.ClientConnInterface.Invoke(ctx, method, request, response, append(options, grpc.Trailer(c.trailer))...)
}

// followOrder is called after an order has succeeded, with the revision that another node has named, or 0. If the order came
// from a node, it names the revision in the response. Otherwise it waits for a map with that revision.
func (c *Controller) followOrder(ctx context.Context, revision uint64) {
	if hopsOf(ctx) > 0 {
		// If this node has decided the order, its map has it already. If SetTrailer fails, the caller does not wait.
		_ = grpc.SetTrailer(ctx, metadata.Pairs(revisionTrailer, strconv.FormatUint(max(revision, c.maps.revision()), 10)))
		return
	}
	if deadline, ok := ctx.Deadline(); ok {
		// The order has taken effect, so its response must arrive in time even if the map does not.
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, time.Until(deadline)/2)
		defer cancel()
	}
	c.awaitRevision(ctx, revision, c.maps.revision)
}
