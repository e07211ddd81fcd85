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
	slices.SortStableFunc(addrs, func(a, b netip.Addr) int { return a.BitLen() - b.BitLen() })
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
	// Interfaces returns the addresses of the network interfaces. The default asks the operating system.
	Interfaces func() []netip.Addr
}

// anywhere has addresses that are reserved for documentation (RFC 5737, RFC 3849). No machine has
// them, so their route is the default route.
var anywhere = []netip.AddrPort{netip.MustParseAddrPort("192.0.2.1:9"), netip.MustParseAddrPort("[2001:db8::1]:9")}

// Own returns the address at which other machines can reach a port that listens on all interfaces. That is the source
// address of packets to the HOST:PORTs in others or, if none can be resolved, of packets on the default route. It is a
// loopback address if all others are on this machine. If there is no route, sure is false, and Own returns the address
// of some interface or a loopback address.
func (f Finder) Own(ctx context.Context, others []string, onlyIPv4 bool) (own netip.Addr, sure bool) {
	if f.Source == nil {
		f.Source = routeSource
	}
	if f.Interfaces == nil {
		f.Interfaces = interfaceAddrs
	}
	targets, all := lookupOthers(ctx, others)
	if own := f.towards(targets, onlyIPv4); own.IsValid() && (all || !own.IsLoopback()) {
		return own, true
	}
	if own := f.towards(anywhere, onlyIPv4); own.IsValid() {
		return own, true
	}
	for _, addr := range f.Interfaces() {
		if addr.IsGlobalUnicast() && (addr.Is4() || !onlyIPv4) {
			return addr, false
		}
	}
	return netip.AddrFrom4([4]byte{127, 0, 0, 1}), false
}

// towards returns the source address of packets to one of the targets. It prefers addresses that
// are not loopback addresses.
func (f Finder) towards(targets []netip.AddrPort, onlyIPv4 bool) (own netip.Addr) {
	for _, to := range targets {
		from, ok := f.Source(to)
		if !ok || onlyIPv4 && !from.Is4() {
			continue
		}
		if !from.IsLoopback() {
			return from
		}
		if !own.IsValid() {
			own = from
		}
	}
	return own
}

// lookupOthers resolves HOST:PORTs in parallel. all is true if each has an address. It ignores
// OwnName, which does not tell where others are.
func lookupOthers(ctx context.Context, hostports []string) (addrs []netip.AddrPort, all bool) {
	found := make([][]netip.AddrPort, len(hostports))
	var lookups sync.WaitGroup
	for i, hostport := range hostports {
		lookups.Go(func() { found[i], _ = LookupPort(ctx, hostport) })
	}
	lookups.Wait()
	all = true
	for _, of := range found {
		of = slices.DeleteFunc(of, func(a netip.AddrPort) bool { return a.Addr() == OwnName })
		all = all && len(of) > 0
		addrs = append(addrs, of...)
	}
	return addrs, all
}

// OwnName is the address of the machine's own name in Debian's /etc/hosts, if the machine has no
// fixed address. No other machine can use it.
var OwnName = netip.AddrFrom4([4]byte{127, 0, 1, 1})

// NotHostPort returns the error for an address that is not a HOST:PORT. For IPv6 it mentions the brackets.
func NotHostPort(addr string) error {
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
	host, text, err := net.SplitHostPort(hostport)
	if err != nil {
		return nil, NotHostPort(hostport)
	}
	port, err := net.DefaultResolver.LookupPort(ctx, "tcp", text)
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

func interfaceAddrs() (addrs []netip.Addr) {
	all, err := net.InterfaceAddrs()
	if err != nil {
		return nil
	}
	for _, a := range all {
		if prefix, err := netip.ParsePrefix(a.String()); err == nil {
			addrs = append(addrs, prefix.Addr().Unmap())
		}
	}
	slices.SortStableFunc(addrs, func(a, b netip.Addr) int { return a.BitLen() - b.BitLen() })
	return addrs
}

// Beyond reports whether any of the others is on another machine. It ignores hosts that cannot be
// resolved.
func Beyond(ctx context.Context, others []string) bool {
	addrs, _ := lookupOthers(ctx, others)
	return slices.ContainsFunc(addrs, func(a netip.AddrPort) bool { return !a.Addr().IsLoopback() })
}
