package admin

import (
	"context"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/keepalive"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/network/reach"
	"github.com/flotilla-kv/flotilla/internal/protocol/limits"
	"github.com/flotilla-kv/flotilla/internal/protocol/mapcodec"
	"github.com/flotilla-kv/flotilla/internal/protocol/wire"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// Nodes holds connections to the individual nodes of a cluster. If a node cannot be reached directly, its connection
// is tunneled through one of the client's servers.
type Nodes struct {
	client    *Client
	connector *reach.Connector

	// mu guards the fields below.
	mu    sync.Mutex
	conns map[string]*reach.Conn
	// members maps each advertised address to the node that is expected there.
	members map[string]reach.Target
}

// ConnectNodes returns a pool of connections to the cluster's nodes. The caller must close it.
func (c *Client) ConnectNodes() (*Nodes, error) {
	creds, err := c.credentials()
	if err != nil {
		return nil, err
	}
	servers, err := c.Servers()
	if err != nil {
		return nil, err
	}
	own, err := c.dialOptions()
	if err != nil {
		return nil, err
	}
	options := append(wire.DialOptions(), own...)
	options = append(options,
		grpc.WithKeepaliveParams(keepalive.ClientParameters{Time: 10 * time.Second, Timeout: 5 * time.Second}), // This detects dead machines.
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(limits.MessageBytesMax)))
	return &Nodes{
		client:    c,
		connector: reach.New(reach.Options{Servers: servers, Credentials: creds, DialOptions: options}),
		conns:     make(map[string]*reach.Conn),
		members:   make(map[string]reach.Target),
	}, nil
}

// Map returns the current shard map, and records its nodes with AddMembers. It implements backup.Cluster.
func (n *Nodes) Map(ctx context.Context) (*shardmap.Map, error) {
	m, err := n.client.Map(ctx)
	if err != nil {
		return nil, err
	}
	n.AddMembers(m.ClusterId, m.Nodes...)
	return mapcodec.Decode(m)
}

// AddMembers records which node is expected at which address. Call it before Conn, unless Map has been called.
func (n *Nodes) AddMembers(cluster string, nodes ...*flotillav1.Node) {
	n.mu.Lock()
	defer n.mu.Unlock()
	inUse := make(map[string]bool)
	for _, node := range nodes {
		// A node that is down may have left its address to another one.
		isFormerOwner := node.GetState() == shardmap.NodeDown.String() && inUse[node.GetAddr()]
		if _, taken := n.members[node.GetAddr()]; !taken || (node.GetState() != shardmap.NodeRemoved.String() && !isFormerOwner) {
			inUse[node.GetAddr()] = node.GetState() != shardmap.NodeDown.String() && node.GetState() != shardmap.NodeRemoved.String()
			n.members[node.GetAddr()] = reach.Target{Addr: node.GetAddr(), ClusterID: cluster, Node: node.GetId()}
		}
	}
}

// Conn returns the shared connection to the node at addr. It implements backup.Cluster.
func (n *Nodes) Conn(addr string) (grpc.ClientConnInterface, error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	conn := n.conns[addr]
	if conn == nil {
		conn = n.connector.Conn(reach.Target{Addr: addr}, "commands", nil)
		n.conns[addr] = conn
	}
	conn.SetTarget(n.members[addr])
	return conn, nil
}

// Close closes all connections.
func (n *Nodes) Close() {
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, conn := range n.conns {
		conn.Close()
	}
	n.connector.Close()
}
