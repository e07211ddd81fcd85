package main

import (
	"context"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/keepalive"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/limits"
	"github.com/flotilla-kv/flotilla/internal/base/reach"
	"github.com/flotilla-kv/flotilla/internal/base/wire"
	"github.com/flotilla-kv/flotilla/internal/keys/mapcodec"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// clusterNodes connects to the nodes of the cluster, if necessary through those in --server.
type clusterNodes struct {
	g         *globals
	connector *reach.Connector

	mu    sync.Mutex // It guards the following fields.
	conns map[string]*reach.Conn
	// members has the node that each advertised address should lead to.
	members map[string]reach.Target
}

func newClusterNodes(g *globals) (*clusterNodes, error) {
	creds, err := g.credentials()
	if err != nil {
		return nil, err
	}
	servers, err := g.servers()
	if err != nil {
		return nil, err
	}
	options := append(wire.DialOptions(), g.dial.options()...)
	options = append(options,
		grpc.WithKeepaliveParams(keepalive.ClientParameters{Time: 10 * time.Second, Timeout: 5 * time.Second}), // a dead machine sends nothing
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(limits.MessageBytesMax)))
	return &clusterNodes{
		g:         g,
		connector: reach.New(reach.Options{Servers: servers, Credentials: creds, DialOptions: options}),
		conns:     make(map[string]*reach.Conn),
		members:   make(map[string]reach.Target),
	}, nil
}

// Map implements backup.Cluster.
func (n *clusterNodes) Map(ctx context.Context) (*shardmap.Map, error) {
	m, err := getMap(ctx, n.g)
	if err != nil {
		return nil, err
	}
	n.learn(m.ClusterId, m.Nodes...)
	return mapcodec.Decode(m)
}

// learn records who is at the addresses of some nodes. A caller that has not got them from Map must call it before Conn.
func (n *clusterNodes) learn(cluster string, nodes ...*flotillav1.Node) {
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, node := range nodes {
		if _, taken := n.members[node.GetAddr()]; !taken || node.GetState() != shardmap.NodeRemoved.String() {
			n.members[node.GetAddr()] = reach.Target{Addr: node.GetAddr(), ClusterID: cluster, Node: node.GetId()}
		}
	}
}

// Conn implements backup.Cluster.
func (n *clusterNodes) Conn(addr string) (grpc.ClientConnInterface, error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	conn := n.conns[addr]
	if conn == nil {
		conn = n.connector.Conn(reach.Target{Addr: addr}, "commands", nil)
		n.conns[addr] = conn
	}
	conn.Expect(n.members[addr])
	return conn, nil
}

func (n *clusterNodes) close() {
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, conn := range n.conns {
		conn.Close()
	}
	n.connector.Close()
}
