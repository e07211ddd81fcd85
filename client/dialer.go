package client

import (
	"context"
	"sync/atomic"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/network/reach"
)

// These are the kinds of connections that a client has to a node.
const (
	forCalls   reach.Purpose = "calls"
	forWatches reach.Purpose = "watches"
	forMaps    reach.Purpose = "maps"
)

// clusterDialer replaces the GRPCDialer in Options. If a node's address is unreachable, it connects to that node
// through one of Options.Servers.
type clusterDialer struct {
	connector *reach.Connector
	// receiving is called periodically while a large message arrives from an address.
	receiving func(addr string)
	// longMessages is incremented periodically while a large message arrives on any connection.
	longMessages atomic.Int64
}

func newClusterDialer(o Options, receiving func(addr string)) *clusterDialer {
	d, ok := o.Dialer.(*GRPCDialer)
	if !ok {
		d = &GRPCDialer{Credentials: o.Credentials}
	}
	options := reach.Options{Servers: o.Servers, Credentials: d.credentials(), DialOptions: d.dialOptions(), ConnectWait: dialWait}
	options.ResumableMethods = []string{
		flotillav1.KV_Batch_FullMethodName, flotillav1.KV_Watch_FullMethodName,
		flotillav1.Cluster_WatchMap_FullMethodName, flotillav1.Leaders_WatchLeaders_FullMethodName,
	}
	if ok && o.Maps == nil {
		options.Ahead = forCalls
	}
	return &clusterDialer{connector: reach.New(options), receiving: receiving}
}

func (t Target) reach() reach.Target {
	return reach.Target{Addr: t.Addr, ClusterID: t.ClusterID, Node: uint64(t.Node)}
}

// Dial implements Dialer.
func (d *clusterDialer) Dial(ctx context.Context, target Target, deliver func([]*flotillav1.Response, error)) (Conn, error) {
	incoming := &inflow{callback: deliver, onReceiving: func() {
		d.longMessages.Add(1)
		d.receiving(target.Addr)
	}}
	cc := d.connector.Conn(target.reach(), forCalls, incoming.count)
	conn, err := openBatch(ctx, cc, target.ClusterID, incoming.deliver)
	if err != nil {
		cc.Close()
		return nil, markOtherCluster(err)
	}
	return conn, nil
}

func (d *clusterDialer) dialWatches(target Target) (channel, *traffic, error) {
	incoming := newTraffic(func() { d.longMessages.Add(1) })
	return d.connector.Conn(target.reach(), forWatches, incoming.count), incoming, nil
}
