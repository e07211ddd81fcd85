package importer

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/flotilla-kv/flotilla/internal/redis/remote"
)

// This file finds and queries all Redis servers of an import's source, to learn whether one has writes that the cluster
// lacks. A position is the stored progress of the import from one master. It also lists the servers seen so far.

const (
	// rememberedMax limits the addresses in a position. The least recently seen are dropped.
	rememberedMax = 8
	// serversMax is how many servers discoverServers queries at most. It is twice the size of the largest Redis Cluster.
	serversMax = 2000
	// askedAtOnce is how many servers are asked at the same time.
	askedAtOnce = 64
	// replicaTimeout is how long Finish waits for a replica while the masters answer. It is short, because firewalls
	// often make replicas unreachable.
	replicaTimeout = 2 * time.Second
)

// replicas returns the addresses of the server's replicas. An importer reports no port, and is left out.
func (m *master) replicas() (addrs []string) {
	for i := 0; m.info["slave"+strconv.Itoa(i)] != ""; i++ {
		fields := make(remote.Info)
		for field := range strings.SplitSeq(m.info["slave"+strconv.Itoa(i)], ",") {
			name, value, _ := strings.Cut(field, "=")
			fields[name] = value
		}
		if fields.Int("port") > 0 {
			addrs = append(addrs, net.JoinHostPort(fields["ip"], fields["port"]))
		}
	}
	return addrs
}

// addToServers returns servers, a value of position.Servers, with the master and its replicas added. If one of their
// addresses is new, they all move to the front. Otherwise the value is unchanged.
func (m *master) addToServers(servers string) string {
	known := strings.Fields(servers)
	currentAddrs := appendNew([]string{m.server.Addr}, m.replicas(), rememberedMax)
	if !slices.ContainsFunc(currentAddrs, func(addr string) bool { return !slices.Contains(known, addr) }) {
		return servers
	}
	return strings.Join(appendNew(currentAddrs, known, rememberedMax), " ")
}

// appendNew appends the addresses that a list does not have yet, until its length reaches limit.
func appendNew(list, addrs []string, limit int) []string {
	for _, addr := range addrs {
		if len(list) < limit && addr != "" && !slices.Contains(list, addr) {
			list = append(list, addr)
		}
	}
	return list
}

func rememberedAddrs(positions []position) (addrs []string) {
	for _, p := range positions {
		addrs = appendNew(addrs, strings.Fields(p.Servers), serversMax)
	}
	return addrs
}

// serverInfo is the result of querying one server of the source. Exactly one of master and err is nil. The server may
// have any role, and its connection is closed.
type serverInfo struct {
	*master
	addr string
	err  error
}

// refusesAccess reports whether a server runs at the address, but cannot be queried. The "remote error" below is a TLS
// alert.
func (r serverInfo) refusesAccess() bool {
	var op *net.OpError
	isTLSAlert := errors.As(r.err, &op) && op.Op == "remote error"
	return errors.As(r.err, new(*remote.Error)) || errors.Is(r.err, remote.ErrProtocol) ||
		errors.Is(r.err, remote.ErrNoCertificate) ||
		errors.As(r.err, new(stuckError)) || errors.As(r.err, new(*tls.CertificateVerificationError)) ||
		errors.As(r.err, new(tls.RecordHeaderError)) || isTLSAlert
}

// hangs reports whether a server has accepted the connection, but has not answered in time.
func (r serverInfo) hangs() bool {
	var op *net.OpError
	if errors.As(r.err, &op) && op.Op == "dial" {
		return false
	}
	return errors.Is(r.err, os.ErrDeadlineExceeded) || errors.Is(r.err, context.DeadlineExceeded)
}

// summarize joins what is wrong with several servers in one line. It returns nil if all errors are nil.
func summarize(errs []error) (joined error) {
	const shownMax = 3
	errs = slices.DeleteFunc(errs, func(err error) bool { return err == nil })
	for i, err := range errs {
		switch i {
		case 0:
			joined = err
		case shownMax:
			return fmt.Errorf("%w; and %d more", joined, len(errs)-i)
		default:
			joined = fmt.Errorf("%w; %w", joined, err)
		}
	}
	return joined
}

// visitServers connects to servers concurrently, with the credentials of source, and calls the function do for those
// that answer.
func visitServers(ctx context.Context, source remote.Server, addrs []string, timeout time.Duration,
	do func(context.Context, *master) error) []serverInfo {
	results := make([]serverInfo, len(addrs))
	var visits errgroup.Group
	visits.SetLimit(askedAtOnce)
	for i, addr := range addrs {
		visits.Go(func() error {
			ctx, cancel := context.WithTimeout(ctx, timeout)
			defer cancel()
			m, err := dialServer(ctx, source.WithAddr(addr))
			if err == nil {
				defer m.conn.Close()
				err = do(ctx, m)
			}
			results[i] = serverInfo{addr: addr, err: err}
			if err == nil {
				results[i].master = m
			}
			return nil
		})
	}
	// The errors are in the results.
	_ = visits.Wait()
	return results
}

// discoverServers queries every server of the source that it can find. It starts with the one that the operator has named and
// those in the positions, and continues with their masters, replicas and cluster peers.
func discoverServers(ctx context.Context, source remote.Server, positions []position) (results []serverInfo) {
	addrs := appendNew(nil, append([]string{source.Addr}, rememberedAddrs(positions)...), serversMax)
	for len(results) < len(addrs) {
		for _, server := range visitServers(ctx, source, addrs[len(results):], requestTimeout, findPeers) {
			results = append(results, server)
			if server.err == nil {
				addrs = appendNew(addrs, server.peers, serversMax)
			}
		}
	}
	return results
}

// findPeers sets m.peers to the servers that m knows of.
func findPeers(ctx context.Context, m *master) error {
	if m.info.Int("cluster_enabled") != 0 {
		l, err := askLayout(ctx, m.conn, m.server.Addr)
		m.peers = l.nodes
		return err
	}
	m.peers = m.replicas()
	if host := m.info["master_host"]; host != "" {
		m.peers = append(m.peers, net.JoinHostPort(host, m.info["master_port"]))
	}
	return nil
}

func (m *master) hasKeys() bool {
	for name, value := range m.info {
		if strings.HasPrefix(name, "db") && strings.HasPrefix(value, "keys=") {
			return true
		}
	}
	return false
}

// forkOffset returns the offset at which the server has left the stream of its earlier replication ID.
func (m *master) forkOffset() int64 { return m.info.Int("second_repl_offset") - 1 }

// changeCounter returns the number of writes by clients since the server last saved an RDB file.
// Unlike the offset, it ignores pings, published messages and keys that expire.
func (m *master) changeCounter() string { return m.info["rdb_changes_since_last_save"] }

// wroteSinceFork reports whether the server may have taken writes under its present replication ID.
func (m *master) wroteSinceFork() bool {
	started := m.sample.sourceTime/1000 - m.info.Int("uptime_in_seconds")
	neverSaved := m.info["rdb_saves"] == "0" && m.info.Int("rdb_last_save_time") <= started+1
	return m.sample.offset > m.forkOffset() && (m.changeCounter() != "0" || !neverSaved)
}

// checkCovered fails if the server may have writes that the cluster lacks at these positions.
func (m *master) checkCovered(positions []position) error {
	i := slices.IndexFunc(positions, func(p position) bool { return m.hasHistory(p.ID) })
	reason := ""
	switch {
	case m.info.Int("loading") != 0:
		reason = "it is still loading its data"
	case !m.hasKeys():
		return nil
	case i < 0:
		reason = "it has keys, but not the history that was imported"
	case m.replicationID() == positions[i].ID && m.sample.offset > positions[i].Offset,
		m.replicationID() != positions[i].ID && m.forkOffset() > positions[i].Offset:
		reason = "it is ahead of the import"
	case m.replicationID() != positions[i].ID && m.wroteSinceFork():
		reason = "it has moved on since a failover or restart"
	default:
		return nil
	}
	return fmt.Errorf("%s answers, and may have writes that the cluster lacks: %s", m.server.Addr, reason)
}

// checkNotReplaced fails if a former replica of the masters was promoted, and may have taken writes. A master does not
// learn of that by itself.
func checkNotReplaced(ctx context.Context, masters []*master, positions []position) error {
	formerAddrs := rememberedAddrs(positions)
	for _, m := range masters {
		currentAddrs := append(m.replicas(), m.server.Addr)
		formerAddrs = slices.DeleteFunc(formerAddrs, func(addr string) bool { return slices.Contains(currentAddrs, addr) })
	}
	for _, server := range visitServers(ctx, masters[0].server, formerAddrs, replicaTimeout, findPeers) {
		for _, m := range masters {
			if server.err == nil && server.info["role"] == "master" && server.replicationID() != m.replicationID() && server.hasHistory(m.replicationID()) && server.wroteSinceFork() {
				return fmt.Errorf("%s, a former replica of %s, is a master now, and may have writes that the "+
					"cluster lacks. %s", server.addr, m.server.Addr, importFromMaster)
			}
		}
	}
	return ctx.Err()
}

const importFromMaster = "To get them, run flotilla import with the address of the present master"
