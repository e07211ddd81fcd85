package node

import (
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"net"
	"strings"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/flotilla-kv/flotilla/gossip"
	"github.com/flotilla-kv/flotilla/internal/base/clustername"
	"github.com/flotilla-kv/flotilla/internal/flow/admit"
	"github.com/flotilla-kv/flotilla/internal/network/plug"
	"github.com/flotilla-kv/flotilla/internal/network/tlsfiles"
	"github.com/flotilla-kv/flotilla/node/internal/openfiles"
	"github.com/flotilla-kv/flotilla/raft/statestore"
)

// Options configures a node. Name, DataDir, Listen and GossipListen are required. Port 0
// selects a free port.
type Options struct {
	// Name must be unique in the cluster, and cannot change.
	Name    string
	DataDir string

	// Listen is the gRPC address, for nodes and clients.
	Listen       string
	GossipListen string
	// RespListen is the address for the Redis protocol. If it is empty, the node uses a free
	// port on loopback.
	RespListen string
	// HTTPListen is the address for metrics, health checks and the status page. If it is
	// empty, the node uses a free port on loopback.
	HTTPListen string
	// EtcdListen is the address for the etcd protocol. If it is empty, that port stays
	// closed.
	EtcdListen string
	// EtcdAdvertise is the HOST:PORT at which clients reach the etcd port, for lists of
	// members. If it is empty, clients get the advertised host and the port of EtcdListen.
	EtcdAdvertise string

	// Advertise is the host at which others reach this node. If it is empty, they get the
	// address of Listen or, if Listen stands for all addresses, the address that this machine has
	// towards the nodes in Join.
	Advertise string
	// RespAdvertise is the host, or host and port, at which Redis clients reach this node.
	// The finder port, at which clients for Redis Cluster and Sentinel discover the nodes, reports this
	// address. Clients must be able to reach the finder port at this port number plus 2. If RespAdvertise is
	// empty, they get the host of Advertise and the port of RespListen.
	RespAdvertise string
	// Join lists gossip addresses of other nodes. The node keeps retrying those that do not
	// respond, and resolves their names each time. A new node joins only the cluster that they lead to, and waits if
	// they lead to several.
	Join []string
	// ClusterName is the name of the node's cluster, and may be empty. A new node joins no cluster that has another name.
	// Without Join, it joins only one that has this name. It gives the name to a cluster that it creates.
	// With neither, it joins only a cluster that a new node creates after the two have met.
	ClusterName string
	// Zone is the node's failure zone. It may be empty.
	Zone string
	// UpgradeData lets a node with data from before release 0.8.0 upgrade it although other members are silent.
	UpgradeData bool

	// TLS has the paths of the files that protect all ports except gossip. Without files,
	// connections use plain text. The certificate must name the host at which others reach
	// this node.
	TLS tlsfiles.Paths

	// GossipKey encrypts gossip. It has 16, 24 or 32 bytes, or is nil for plain text.
	GossipKey []byte
	// Insecure allows ports beyond loopback without TLS or GossipKey. Anyone who reaches them can then change all data.
	// A node on a Network of its own does not need it.
	Insecure bool
	// RespPassword is the password for AUTH. It may be empty.
	RespPassword string
	// HTTPPassword protects the HTTP port, except for metrics and health checks. It may be
	// empty.
	HTTPPassword string
	// RespPasswordTyped and HTTPPasswordTyped are alternative passwords, and may be empty.
	// They exist because a password file can hold more bytes than the user typed; see
	// internal/base/textfile.
	RespPasswordTyped string
	HTTPPasswordTyped string
	// Development makes the web page show the names of keys without a login. HTTPListen must then be on loopback.
	Development bool
	// Pprof enables /debug/pprof.
	Pprof bool

	// Memory is how many bytes the process should stay within, including what the rest of the process uses. The node
	// sizes its caches and queues from it, and makes large requests wait while Go's heap exceeds 60 % of it. The
	// program should set GOMEMLIMIT to 75 % of it. Zero means the container's limit, or half of the machine's memory.
	Memory int64
	// SharedBy is the number of nodes in the process, which share Memory. Zero means one.
	SharedBy int
	// Cache is the block cache of the stores. Nodes in one process can share one. If it is nil, the node makes
	// its own from Memory.
	Cache *pebble.Cache
	// OpenFiles is how many files and connections the node may have open. Nodes in one
	// process share the limit of the process. Zero means the whole limit.
	OpenFiles int
	// Cores is how many cores the node may use. The planner and the pace of background work take it into
	// account. Zero means GOMAXPROCS.
	Cores int
	// Millicores limits the cores that they count on, in thousandths of a core. It does not slow requests down.
	// Zero means no limit.
	Millicores int
	// CPU returns what they count on instead of Cores and Millicores, if these can change while the node runs.
	// It must not block, and may be nil.
	CPU func() (cores, millicores int)
	// Logger may be nil, which disables logging.
	Logger *slog.Logger

	// Network provides all ports and connections of the node. Nil means the operating
	// system's network. Its listeners need the method SetDeadline of [net.TCPListener].
	Network gossip.Network
	// Clock is the wall clock. Nil means the machine's clock. A node in virtual time needs
	// time.Now here, because it would otherwise compare virtual time with the machine's real
	// uptime.
	Clock func() time.Time

	// CheckRestart returns an error if the program could not start the node again, for example because its
	// configuration file has become invalid. The cluster's status shows the error as a problem, so it must contain no
	// secret. The node calls the function about once a second, one call at a time. A call that has run for 10 seconds
	// counts as an error. Stop does not wait for a call that hangs. CheckRestart may be nil.
	CheckRestart func() error

	// fs replaces the file system in tests.
	fs vfs.FS
	// machine replaces the file system with /proc and /sys, in tests.
	machine fs.FS
	// ports is the last result of Ports.
	ports []Port
}

// isSimulated reports whether the node has nothing to do with the machine's network.
func (o *Options) isSimulated() bool {
	_, isPlug := o.Network.(*plug.Plug)
	return o.Network != nil && !isPlug
}

// isInVirtualTime reports whether the node's clock is simulated too, so that its work takes no time.
func (o *Options) isInVirtualTime() bool { return o.isSimulated() && o.Clock != nil }

// CacheBytesDefault is a reasonable size for NewCache. If Options.Cache is nil, the caches follow Options.Memory instead.
const CacheBytesDefault = 256 << 20

// nameBytesMax keeps names short enough for tables and gossip.
const nameBytesMax = 64

// NewCache returns a block cache for the nodes of a process. It has room for the given bytes of
// blocks, in addition to the nodes' memtables. The caller must call its Unref after starting the
// nodes.
func NewCache(bytes int64, nodes int) *pebble.Cache {
	return pebble.NewCache(bytes + int64(nodes)*statestore.MemTablesBytes)
}

// Validate returns the error with which Start would reject the options. It uses neither files nor the network, so
// Start can still fail.
func (o *Options) Validate() error {
	switch {
	case o.Name == "":
		return errors.New("the node needs a name")
	case len(o.Name) > nameBytesMax:
		return fmt.Errorf("the name %.16q... has %d bytes, at most %d are allowed", o.Name, len(o.Name), nameBytesMax)
	case o.DataDir == "":
		return errors.New("the node needs a data dir")
	case o.Memory != 0 && o.Memory < admit.BytesMin:
		return fmt.Errorf("the memory is %d bytes: want at least %d MiB, or 0 for the default", o.Memory, admit.BytesMin>>20)
	}
	if host, port, err := net.SplitHostPort(o.Advertise); err == nil {
		return fmt.Errorf("the advertised host %q must not have a port: use %s. The node advertises the ports at which it listens, not %s", o.Advertise, host, port)
	}
	if strings.ContainsAny(o.Advertise, "[]/ \t") {
		return fmt.Errorf("the advertised host %q must be a host name or an IP address, without brackets", o.Advertise)
	}
	if _, _, err := o.respAdvertised(); err != nil {
		return err
	}
	for _, c := range o.Name {
		if c <= ' ' || c == 0x7f || c == ',' {
			return fmt.Errorf("the name %q must not contain spaces, commas or control characters", o.Name)
		}
	}
	if err := clustername.Check(o.ClusterName); err != nil {
		return err
	}
	if err := o.checkEtcdAdvertise(); err != nil {
		return err
	}
	return o.TLS.Check()
}

func (o *Options) checkEtcdAdvertise() error {
	host, _, _ := net.SplitHostPort(o.EtcdAdvertise) // host is empty after an error.
	switch {
	case o.EtcdAdvertise == "":
	case o.EtcdListen == "":
		return errors.New("the etcd port is closed, so it cannot be advertised: set --etcd-listen too")
	case host == "" || len(host) > hostBytesMax || strings.ContainsAny(host, "/,; \t") || portOf(o.EtcdAdvertise) == 0:
		return fmt.Errorf("the advertised etcd address %.300q: want HOST:PORT", o.EtcdAdvertise)
	}
	return nil
}

// OpenFilesLimit returns how many files the process may have open. Go has already raised the limit
// as far as the system allows. If the limit is unknown, it returns math.MaxInt32.
func OpenFilesLimit() int { return openfiles.Limit() }
