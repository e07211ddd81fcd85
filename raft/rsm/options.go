package rsm

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"math"
	"net"
	"net/netip"
	"slices"
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/flotilla-kv/flotilla/gossip"
	"github.com/flotilla-kv/flotilla/internal/network/hosts"
	"github.com/flotilla-kv/flotilla/internal/storage/disk"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/multiraft"
)

// Options configure a Host. Dir, Self, and this node's address in Peers or Addr are required.
type Options struct {
	// Dir holds the log and the state of all groups. Open creates it if necessary.
	Dir string
	// Self is this node's id, from 1 to 65535. It is permanently tied to Dir. If a node loses Dir, it must
	// come back under a new id, because it has forgotten its votes. The other nodes refuse the old id.
	Self raft.NodeID
	// Peers has the HOST:PORT of the nodes, and may include this one. Nodes tell each other the addresses that they
	// know, and keep them in Dir. So a new node needs to list only one running node.
	Peers map[raft.NodeID]string
	// Addr is the HOST:PORT at which the others reach this node. Default: Peers[Self]. With port 0, the host picks a
	// free port.
	Addr string
	// Listen is the address to listen at, if that is not Addr: for example ":7000" in a container.
	Listen string
	// Cluster is a name of up to 48 bytes. Nodes with different names refuse each other. Set it if
	// several clusters share a network. It cannot change later.
	Cluster string
	// Banned lists nodes that this host refuses, and whose directories it forgets. Set it only if an error
	// says that two nodes disagree about a third one; see docs/reference/raft-faults.md.
	Banned []raft.NodeID

	// GossipListen turns gossip on, at this HOST:PORT with TCP and UDP. Nodes then find each other
	// without Peers, even after their addresses have changed.
	GossipListen string
	// Join has the gossip addresses of some other nodes.
	Join []string
	// GossipKey encrypts gossip. It has 16, 24 or 32 bytes, and is required if both TLS and gossip are on.
	GossipKey []byte

	// TLS secures the connections between nodes. It needs this node's certificate, for both server and
	// client use, and RootCAs. Unless ClientAuth is set, only nodes with a certificate from these
	// authorities are admitted.
	TLS *tls.Config
	// Insecure allows a port beyond loopback without TLS, and gossip there without GossipKey. Anyone who reaches
	// the port can then change the data.
	Insecure bool
	// Logger gets the host's log. Default: only warnings and errors, to slog.Default.
	Logger *slog.Logger
	// Network replaces the network of the operating system, for tests.
	Network gossip.Network

	// The rest is for tests.
	fs              vfs.FS
	limits          multiraft.Limits
	appliers        int
	checkFilesEvery time.Duration
	forgetAfter     time.Duration
	// partBytes overrides partBytesDefault.
	partBytes int
}

const (
	// nodeMax is the highest node ID that fits into the two bytes of the formats.
	nodeMax = math.MaxUint16
	// clusterBytesMax is the longest cluster name that gossip can carry.
	clusterBytesMax = 48
	// addrBytesMax is enough for any DNS name with a port.
	addrBytesMax   = 300
	clusterDefault = "rsm"
)

func (o Options) withDefaults() (Options, error) {
	o.Addr = cmp.Or(o.Addr, o.Peers[o.Self])
	o.Listen = cmp.Or(o.Listen, o.Addr)
	o.Cluster = cmp.Or(o.Cluster, clusterDefault)
	o.Logger = cmp.Or(o.Logger, slog.New(warningsOnly{slog.Default().Handler()}))
	o.Logger = slog.New(timeoutHandler{o.Logger.Handler(), new(atomic.Int64)})
	o.Banned = slices.Clone(o.Banned)
	o.forgetAfter = cmp.Or(o.forgetAfter, forgetAfter)
	if o.fs == nil {
		o.fs = disk.Private(vfs.Default)
	}
	if o.TLS != nil {
		o.TLS = o.TLS.Clone()
		o.TLS.ClientAuth = cmp.Or(o.TLS.ClientAuth, tls.RequireAndVerifyClientCert)
		o.TLS.ClientCAs = cmp.Or(o.TLS.ClientCAs, o.TLS.RootCAs)
	}
	return o, o.check()
}

func (o Options) check() error {
	if err := checkNode(o.Self); err != nil {
		return fmt.Errorf("option Self: %w", err)
	}
	switch {
	case o.TLS != nil && o.TLS.ClientAuth >= tls.VerifyClientCertIfGiven && o.TLS.ClientCAs == nil:
		return errors.New("option TLS needs RootCAs, or any public certificate would be admitted")
	case o.TLS != nil && o.TLS.GetConfigForClient != nil:
		return errors.New("option TLS cannot have GetConfigForClient: reload certificates with GetCertificate")
	case slices.Contains(o.Banned, o.Self):
		return fmt.Errorf("node %d is in option Banned: start it with an empty directory and a new ID", o.Self)
	case o.Dir == "":
		return errors.New("option Dir is required")
	case o.Addr == "":
		return fmt.Errorf("node %d has no address: add it to option Peers, or set Addr", o.Self)
	case len(o.Cluster) > clusterBytesMax:
		return fmt.Errorf("option Cluster has %d bytes, at most %d", len(o.Cluster), clusterBytesMax)
	case o.GossipListen == "" && len(o.Join)+len(o.GossipKey) > 0:
		return errors.New("options Join and GossipKey need GossipListen")
	case o.GossipListen != "" && o.TLS != nil && len(o.GossipKey) == 0:
		return errors.New("option TLS does not secure gossip: set GossipKey too")
	}
	if err := checkAddr(o.Addr); err != nil {
		return fmt.Errorf("the address of this node: %w", err)
	}
	owners := map[string]raft.NodeID{o.Addr: o.Self}
	for node, addr := range o.Peers {
		if err := cmp.Or(checkNode(node), checkAddr(addr)); err != nil {
			return fmt.Errorf("option Peers: %w", err)
		}
		if other := owners[addr]; other != 0 && other != node {
			return fmt.Errorf("option Peers: nodes %d and %d both have the address %s", other, node, addr)
		}
		owners[addr] = node
	}
	return o.checkExposure()
}

// checkExposure refuses an unprotected port beyond loopback. It checks the resolved address, because a host name can
// resolve to anything.
func (o Options) checkExposure() error {
	if o.Insecure || o.Network != nil {
		return nil
	}
	for _, port := range []struct {
		listen, protection string
		isProtected        bool
	}{{o.Listen, "TLS", o.TLS != nil}, {o.GossipListen, "GossipKey", len(o.GossipKey) > 0}} {
		if port.listen == "" || port.isProtected {
			continue
		}
		host, _, err := net.SplitHostPort(port.listen)
		if err != nil {
			return hosts.HostPortError(port.listen)
		}
		addr, err := hosts.Resolve(context.Background(), host) // Package hosts sets a timeout.
		if err != nil {
			return err
		}
		if !addr.IsLoopback() {
			return fmt.Errorf("%s is beyond loopback: set option %s, or Insecure if you trust the network", port.listen, port.protection)
		}
	}
	return nil
}

// mayConnect reports whether a node is neither this one nor banned.
func (o Options) mayConnect(node raft.NodeID) bool {
	return node != o.Self && !slices.Contains(o.Banned, node)
}

func checkNode(node raft.NodeID) error {
	if node == 0 || node > nodeMax {
		return fmt.Errorf("node id %d: want 1 to %d", node, nodeMax)
	}
	return nil
}

// checkAddr refuses an address that another node cannot connect to.
func checkAddr(addr string) error {
	host, port, err := net.SplitHostPort(addr)
	if err != nil || port == "" || len(addr) > addrBytesMax {
		return hosts.HostPortError(addr)
	}
	if ip, _ := netip.ParseAddr(host); host == "" || ip.IsUnspecified() {
		return fmt.Errorf("%q: want a host that other nodes can reach; option Listen is for all interfaces", addr)
	}
	return nil
}
