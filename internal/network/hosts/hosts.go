package hosts

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"
)

// lookupTimeout limits each DNS lookup.
const lookupTimeout = 5 * time.Second

// IsName reports whether host is a name, not an address. The empty host, which stands for all
// addresses, is not a name.
func IsName(host string) bool {
	_, err := netip.ParseAddr(host)
	return host != "" && err != nil
}

// Resolve returns the address at which a port of host listens. For the empty host it is the
// unspecified IPv6 address, which also accepts IPv4. If a name has several addresses, it is the
// first IPv4 address, or the first address if there is no IPv4 address.
func Resolve(ctx context.Context, host string) (netip.Addr, error) {
	if host == "" {
		return netip.IPv6Unspecified(), nil
	}
	addrs, err := Lookup(ctx, host)
	if err != nil {
		return netip.Addr{}, err
	}
	return addrs[0], nil
}

// Lookup returns the addresses of a host, at least one, IPv4 first.
func Lookup(ctx context.Context, host string) ([]netip.Addr, error) {
	if addr, err := netip.ParseAddr(host); err == nil {
		return []netip.Addr{addr.Unmap()}, nil
	}
	ctx, cancel := context.WithTimeout(ctx, lookupTimeout)
	defer cancel()
	addrs, err := net.DefaultResolver.LookupNetIP(ctx, "ip", host)
	if err != nil {
		return nil, fmt.Errorf("cannot resolve host %s: %s", host, reason(err))
	}
	if len(addrs) == 0 {
		return nil, fmt.Errorf("host %s has no address", host)
	}
	for i := range addrs {
		addrs[i] = addrs[i].Unmap()
	}
	sortIPv4First(addrs)
	return addrs, nil
}

// reason returns a resolver's error without the host name, because the message already has it.
func reason(err error) string {
	if d, ok := err.(*net.DNSError); ok {
		return d.Err
	}
	return strings.TrimPrefix(err.Error(), "lookup ")
}

// Finder finds this machine's own address. The zero value asks the operating system.
type Finder struct {
	// Source returns the source address of packets to an address. The default consults the routing table.
	Source func(to netip.AddrPort) (netip.Addr, bool)
	// Interfaces returns the addresses of the network interfaces that are up, the best first. The default asks the
	// operating system.
	Interfaces func() []netip.Addr
}

// defaultRouteTargets has addresses that are reserved for documentation (RFC 5737, RFC 3849). No machine has
// them, so their route is the default route.
var defaultRouteTargets = []netip.AddrPort{netip.MustParseAddrPort("192.0.2.1:9"), netip.MustParseAddrPort("[2001:db8::1]:9")}

// OwnAddress returns the address at which other machines can reach a port that listens on all interfaces. The peers
// are HOST:PORTs. The result is the first of these that exists:
//
//  1. The source address of packets to a peer. A loopback address counts only if all peers can be resolved, and no
//     peer is reached from another address.
//  2. The source address of packets on the default route.
//  3. The address of an interface that is up, or else 127.0.0.1. In this case hasRoute is false.
func (f Finder) OwnAddress(ctx context.Context, peers []string, onlyIPv4 bool) (addr netip.Addr, hasRoute bool) {
	if f.Source == nil {
		f.Source = routeSource
	}
	if f.Interfaces == nil {
		f.Interfaces = interfaceAddrs
	}
	targets, allResolved := lookupPeers(ctx, peers)
	if source := f.sourceFor(targets, onlyIPv4); source.IsValid() && (allResolved || !source.IsLoopback()) {
		return source, true
	}
	if source := f.sourceFor(defaultRouteTargets, onlyIPv4); source.IsValid() {
		return source, true
	}
	for _, addr := range f.Interfaces() {
		if addr.IsGlobalUnicast() && (addr.Is4() || !onlyIPv4) {
			return addr, false
		}
	}
	return netip.AddrFrom4([4]byte{127, 0, 0, 1}), false
}

// sourceFor returns the source address of packets to one of the targets, or the zero address if none has a route.
// It returns a loopback address only if there is no other.
func (f Finder) sourceFor(targets []netip.AddrPort, onlyIPv4 bool) (loopbackSource netip.Addr) {
	for _, target := range targets {
		source, ok := f.Source(target)
		if !ok {
			continue
		}
		if onlyIPv4 && !source.Is4() {
			continue
		}
		if !source.IsLoopback() {
			return source
		}
		if !loopbackSource.IsValid() {
			loopbackSource = source
		}
	}
	return loopbackSource
}

// lookupPeers resolves HOST:PORTs in parallel. allResolved is true if each has an address. It ignores the address
// DebianHostnameAddr, which says nothing about where a peer is.
func lookupPeers(ctx context.Context, hostports []string) (addrs []netip.AddrPort, allResolved bool) {
	found := make([][]netip.AddrPort, len(hostports))
	var lookups sync.WaitGroup
	for i, hostport := range hostports {
		lookups.Go(func() { found[i], _ = LookupPort(ctx, hostport) })
	}
	lookups.Wait()
	allResolved = true
	for _, peerAddrs := range found {
		peerAddrs = slices.DeleteFunc(peerAddrs, func(a netip.AddrPort) bool { return a.Addr() == DebianHostnameAddr })
		allResolved = allResolved && len(peerAddrs) > 0
		addrs = append(addrs, peerAddrs...)
	}
	return addrs, allResolved
}

// DebianHostnameAddr is the address of the machine's own name in Debian's /etc/hosts, if the machine has no
// fixed address. No other machine can use it.
var DebianHostnameAddr = netip.AddrFrom4([4]byte{127, 0, 1, 1})

// HostPortError returns the error for an address that is not a HOST:PORT. For IPv6 it mentions the brackets.
func HostPortError(addr string) error {
	host := addr
	if i := strings.LastIndexByte(addr, ':'); i >= 0 && !isIPv6(addr) {
		host = addr[:i]
	}
	if isIPv6(host) {
		return fmt.Errorf("%q: want HOST:PORT, with an IPv6 address in brackets, as in [::1]:7000", addr)
	}
	return fmt.Errorf("%q: want HOST:PORT", addr)
}

func isIPv6(host string) bool {
	addr, err := netip.ParseAddr(host)
	return err == nil && addr.Is6()
}

// LookupPort returns the addresses of a HOST:PORT, in the order of Lookup.
func LookupPort(ctx context.Context, hostport string) ([]netip.AddrPort, error) {
	host, portText, err := net.SplitHostPort(hostport)
	if err != nil {
		return nil, HostPortError(hostport)
	}
	port, err := net.DefaultResolver.LookupPort(ctx, "tcp", portText)
	if err != nil {
		return nil, fmt.Errorf("%q: no such port", hostport)
	}
	addrs, err := Lookup(ctx, host)
	if err != nil {
		return nil, err
	}
	ports := make([]netip.AddrPort, len(addrs))
	for i, addr := range addrs {
		ports[i] = netip.AddrPortFrom(addr, uint16(port))
	}
	return ports, nil
}

// routeSource asks the routing table. Connecting a UDP socket determines its source address without
// sending a packet.
func routeSource(to netip.AddrPort) (netip.Addr, bool) {
	conn, err := net.DialUDP("udp", nil, net.UDPAddrFromAddrPort(to))
	if err != nil {
		return netip.Addr{}, false
	}
	defer conn.Close()
	return conn.LocalAddr().(*net.UDPAddr).AddrPort().Addr().Unmap().WithZone(""), true
}

func interfaceAddrs() []netip.Addr {
	interfaces, err := net.Interfaces()
	if err != nil {
		return nil
	}
	return usableAddrs(interfaces, (*net.Interface).Addrs)
}

// usableAddrs returns the addresses of the interfaces that are up, IPv4 first. Interfaces without a carrier, such as a
// bridge without containers, come after all others.
func usableAddrs(interfaces []net.Interface, addrsOf func(*net.Interface) ([]net.Addr, error)) []netip.Addr {
	var running, noCarrier []netip.Addr
	for _, ifi := range interfaces {
		if ifi.Flags&net.FlagUp == 0 {
			continue
		}
		addrs, err := addrsOf(&ifi)
		if err != nil {
			continue
		}
		for _, a := range addrs {
			prefix, err := netip.ParsePrefix(a.String())
			if err != nil {
				continue
			}
			if ifi.Flags&net.FlagRunning != 0 {
				running = append(running, prefix.Addr().Unmap())
			} else {
				noCarrier = append(noCarrier, prefix.Addr().Unmap())
			}
		}
	}
	sortIPv4First(running)
	sortIPv4First(noCarrier)
	return append(running, noCarrier...)
}

func sortIPv4First(addrs []netip.Addr) {
	slices.SortStableFunc(addrs, func(a, b netip.Addr) int { return a.BitLen() - b.BitLen() })
}

// AnyRemote reports whether any of the peers has an address other than a loopback address. It ignores hosts that
// cannot be resolved.
func AnyRemote(ctx context.Context, peers []string) bool {
	addrs, _ := lookupPeers(ctx, peers)
	return slices.ContainsFunc(addrs, func(a netip.AddrPort) bool { return !a.Addr().IsLoopback() })
}

// PortInUseError means that another process has opened a port. Name says what the port is for, such as "etcd".
type PortInUseError struct{ Name, Listen string }

func (e *PortInUseError) Error() string {
	return fmt.Sprintf("%s port %s is already in use: stop the other process, or choose another port", e.Name, e.Listen)
}
