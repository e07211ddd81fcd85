package node

import (
	"errors"
	"fmt"
	"log/slog"
	"net"
	"strings"
	"time"

	"github.com/cockroachdb/pebble/v2"

	"github.com/flotilla-kv/flotilla/gossip"
	"github.com/flotilla-kv/flotilla/internal/base/admit"
	"github.com/flotilla-kv/flotilla/internal/base/tlsfiles"
	"github.com/flotilla-kv/flotilla/raft/statestore"
)

// Options of a node. Name, DataDir, Listen and GossipListen are required. Port 0 stands for a free
// port.
type Options struct {
	Name    string // unique in the cluster; cannot change
	DataDir string

	Listen       string // gRPC, for nodes and clients
	GossipListen string
	RespListen   string // the Redis protocol; "": a free port on loopback
	HTTPListen   string // metrics, health and status page; "": a free port on loopback
	EtcdListen   string // the protocol of etcd; "": the port is closed
	// EtcdAdvertise is the HOST:PORT at which clients reach the etcd port, for lists of members. "": the advertised
	// host with that port.
	EtcdAdvertise string

	// Advertise is the host at which others reach this node. If it is empty, they get the
	// address of Listen or, if Listen stands for all addresses, the address that this machine has
	// towards the nodes in Join.
	Advertise string
	// RespAdvertise is the host, or host and port, at which Redis clients reach this node. The finder port tells it to
	// them, and must be 2 above it for them too. If it is empty, they get the host of Advertise and the
	// port of RespListen.
	RespAdvertise string
	// Join has gossip addresses of other nodes. The node retries those that do not answer for ever,
	// and resolves names each time.
	Join []string
	Zone string // failure zone; "": none

	// TLS has the paths of the files that protect all ports but gossip; none: plain text. The
	// certificate must name the host at which others reach this node.
	TLS tlsfiles.Paths

	GossipKey    []byte // encrypts gossip: 16, 24 or 32 bytes; nil: plain text
	RespPassword string // for AUTH; "": none
	HTTPPassword string // for the HTTP port, except metrics and health checks; "": none
	// RespPasswordTyped and HTTPPasswordTyped are accepted too, because a password file can hold more than was typed;
	// "": none. See internal/base/textfile.
	RespPasswordTyped string
	HTTPPasswordTyped string
	Pprof             bool // serve /debug/pprof

	// Memory is how many bytes the process should stay within, including what the rest of the program uses. The node
	// sizes its caches and queues from it, and makes large requests wait while Go's heap exceeds 60 % of it. The
	// program should set GOMEMLIMIT to 75 % of it. Zero means the limit of the container, or half of the machine.
	Memory int64
	// SharedBy is the number of nodes in the process, which share Memory. Zero means one.
	SharedBy int
	// Cache is the block cache of the stores. Nodes in one process can share one. If it is nil, the node makes
	// its own from Memory.
	Cache *pebble.Cache
	// OpenFiles is how many files and connections the node may have open. Nodes in one process
	// share the limit of the process. 0: the whole limit.
	OpenFiles int
	// Cores is how many cores the node may use. The planner goes by it. 0: GOMAXPROCS.
	Cores int
	// Millicores limits the cores that the planner counts on, in thousandths of a core. It does not slow the node down.
	// Zero means no limit.
	Millicores int
	Logger     *slog.Logger // nil: no log

	// Network has all ports and connections of the node. nil: that of the operating system. Its
	// listeners need the method SetDeadline of [net.TCPListener].
	Network gossip.Network
	// Clock is the wall clock. nil: the machine's. A node in virtual time needs time.Now here, because it
	// would otherwise compare that with the machine's uptime.
	Clock func() time.Time

	ports []Port // the last result of Ports
}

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

func (o *Options) check() error {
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
	if err := o.checkEtcdAdvertise(); err != nil {
		return err
	}
	return o.TLS.Check()
}

func (o *Options) checkEtcdAdvertise() error {
	host, _, _ := net.SplitHostPort(o.EtcdAdvertise) // "" after an error
	switch {
	case o.EtcdAdvertise == "":
	case o.EtcdListen == "":
		return errors.New("the etcd port is closed, so it cannot be advertised: set --etcd-listen too")
	case host == "" || len(host) > hostBytesMax || strings.ContainsAny(host, "/,; \t") || portOf(o.EtcdAdvertise) == 0:
		return fmt.Errorf("the advertised etcd address %.300q: want HOST:PORT", o.EtcdAdvertise)
	}
	return nil
}
