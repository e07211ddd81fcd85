package devcluster

import (
	"strconv"
	"time"

	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

const (
	// NodesMax is the largest number of nodes.
	NodesMax = 99
	// PortsPerNode is the distance between the first ports of two consecutive nodes.
	PortsPerNode = 10
	// BasePortDefault is the port at which commands look for a cluster by default.
	BasePortDefault = 7000
)

// Shape is the size and the hash with which a development cluster is created.
type Shape struct {
	Nodes  int `json:"nodes"`
	Groups int `json:"groups"`
	Shards int `json:"shards"`

	Hash shardmap.Hash `json:"hash,omitempty"`
}

// Options configures a development cluster.
type Options struct {
	Shape
	// DataDir keeps the data. If it is empty, a temporary directory is used and deleted at the end.
	DataDir string
	// BasePort is the gRPC port of the first node.
	BasePort int
	// Memory is the limit in bytes for all nodes together. Zero means the default.
	Memory int64
	// CPU is node.Options.CPU for all nodes.
	CPU   func() (cores, millicores int)
	Pprof bool
	// EtcdListen is the address at which the first node serves etcd clients. It may be empty.
	EtcdListen string
	// Load asks for sample data and a light load.
	Load bool
	// AutoGroups changes the setting groups to auto, also for an existing cluster; see startsWithAutoGroups.
	AutoGroups bool
	// ReplaceAfter changes the setting replace-after, unless it is zero.
	ReplaceAfter time.Duration
	// IsFlagSet reports whether the user has set a flag. A value of "nodes", "groups", "shards" or "hash" must then match an
	// existing cluster.
	IsFlagSet func(name string) bool
}

// startsWithAutoGroups reports whether a new cluster chooses its number of groups. It does unless the user has chosen.
func (o Options) startsWithAutoGroups() bool {
	return o.AutoGroups || (!o.IsFlagSet("groups") && !o.IsFlagSet("auto-groups"))
}

// These are the distances of a node's ports from its first one.
const (
	grpcOffset = iota
	gossipOffset
	respOffset
	httpOffset
	finderOffset
)

// port returns a port of node i, counted from 0.
func (o Options) port(i, offset int) int { return o.BasePort + PortsPerNode*i + offset }

func (o Options) addr(i, offset int) string { return "127.0.0.1:" + strconv.Itoa(o.port(i, offset)) }

func nodeName(i int) string { return "node" + strconv.Itoa(i+1) }
