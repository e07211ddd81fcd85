package ownclient

import (
	"context"
	"sync/atomic"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/flow/admit"
	"github.com/flotilla-kv/flotilla/raft"
)

// Dialer connects the node's own client to nodes: to this one with function calls, to others over
// gRPC.
type Dialer struct {
	options *Options
	// moment is shared by all clients of the pool.
	moment *atomic.Int64
	remote remoteDialer
	// self caches this node's ID. It is 0 until the ID is known.
	self atomic.Uint64
}

// Self returns the ID of this node, so that the client may read from its replicas; see client.LocalDialer. It
// returns 0 while a part of the host is stuck, because the replicas then get nothing from their
// leaders.
func (d *Dialer) Self() raft.NodeID {
	if host := d.options.Host(); host != nil && host.Stuck() != "" {
		return 0
	}
	if self := d.self.Load(); self != 0 {
		return raft.NodeID(self)
	}
	id, _ := d.options.View.Identity()
	d.self.Store(uint64(id.Node))
	return id.Node
}

// OwnerGone reports whether the connection of an outside client has closed. owner is the connection's admit.Tag.
// The node's own client then drops the slow reads that it runs for that connection.
func (d *Dialer) OwnerGone(owner uint64) bool {
	return d.options.Admission.ByTag(admit.Tag(owner)).Gone()
}

// ShareMoment implements routing.Options.ShareMoment. It raises the pool's timestamp to the given one, and returns the
// result. The clients share it for the sake of backups: a backup that has a write of an application must also have
// that application's earlier writes, even if they came over different connections to this node.
func (d *Dialer) ShareMoment(moment int64) int64 { return shareMoment(d.moment, moment) }

func shareMoment(shared *atomic.Int64, moment int64) int64 {
	for {
		if latest := shared.Load(); latest >= moment || shared.CompareAndSwap(latest, moment) {
			return max(latest, moment)
		}
	}
}

// Dial connects to a node; see client.Dialer.
func (d *Dialer) Dial(ctx context.Context, to client.Target, deliver func([]*flotillav1.Response, error)) (client.Conn, error) {
	if id, known := d.options.View.Identity(); known && to.Node == id.Node {
		return newLocalConn(d.options.Submit, deliver), nil
	}
	return d.remote.Dial(ctx, to, deliver)
}

// DialWatches connects to a node for watches, over gRPC even to this node; see client.WatchDialer.
func (d *Dialer) DialWatches(to client.Target) (client.WatchConn, error) {
	return d.remote.DialWatches(to)
}
