package ownclient

import (
	"context"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/client"
)

// dialer connects the node's own clients to nodes: to this one with function calls, to others over gRPC.
type dialer struct{ remote remoteDialer }

// Dial implements client.Dialer.
func (d dialer) Dial(ctx context.Context, to client.Target, deliver func([]*flotillav1.Response, error)) (client.Conn, error) {
	o := d.remote.options
	if id, known := o.View.Identity(); known && to.Node == id.Node {
		return newLocalConn(o.Submit, deliver), nil
	}
	return d.remote.Dial(ctx, to, deliver)
}
