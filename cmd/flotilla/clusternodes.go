package main

import (
	"context"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/keepalive"

	"github.com/flotilla-kv/flotilla/internal/base/limits"
	"github.com/flotilla-kv/flotilla/internal/base/wire"
	"github.com/flotilla-kv/flotilla/internal/keys/mapcodec"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// clusterNodes connects to the nodes of the cluster.
type clusterNodes struct {
	g           *globals
	credentials credentials.TransportCredentials

	mu    sync.Mutex // guards conns
	conns map[string]*grpc.ClientConn
}

func newClusterNodes(g *globals) (*clusterNodes, error) {
	creds, err := g.credentials()
	return &clusterNodes{g: g, credentials: creds, conns: make(map[string]*grpc.ClientConn)}, err
}

// Map implements backup.Cluster.
func (n *clusterNodes) Map(ctx context.Context) (*shardmap.Map, error) {
	m, err := getMap(ctx, n.g)
	if err != nil {
		return nil, err
	}
	return mapcodec.Decode(m)
}

// Conn implements backup.Cluster.
func (n *clusterNodes) Conn(addr string) (grpc.ClientConnInterface, error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if conn := n.conns[addr]; conn != nil {
		return conn, nil
	}
	options := append(wire.DialOptions(), n.g.dial.options()...)
	conn, err := grpc.NewClient("passthrough:///"+addr, append(options,
		grpc.WithTransportCredentials(n.credentials),
		grpc.WithKeepaliveParams(keepalive.ClientParameters{Time: 10 * time.Second, Timeout: 5 * time.Second}), // a dead machine sends nothing
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(limits.MessageBytesMax)))...)
	if err != nil {
		return nil, err
	}
	n.conns[addr] = conn
	return conn, nil
}

func (n *clusterNodes) close() {
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, conn := range n.conns {
		conn.Close()
	}
}
