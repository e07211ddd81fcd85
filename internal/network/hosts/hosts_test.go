package hosts

import (
	"net"
	"net/netip"
	"strings"
	"testing"
)

func TestResolve(t *testing.T) {
	for host, want := range map[string]string{
		"":                 "::",
		"::":               "::",
		"0.0.0.0":          "0.0.0.0",
		"10.1.2.3":         "10.1.2.3",
		"::ffff:127.0.0.1": "127.0.0.1",
		"::ffff:0.0.0.0":   "0.0.0.0",
		"fe80::1%eth0":     "fe80::1%eth0",
		"localhost":        "127.0.0.1",
		"a..b":             "", // An empty result stands for an error.
	} {
		got, err := Resolve(t.Context(), host)
		isOtherAddress := err == nil && got.String() != want
		if (err != nil) != (want == "") || isOtherAddress {
			t.Errorf("%q is %v (%v), want %q", host, got, err, want)
		}
	}
	for host, want := range map[string]bool{"": false, "::1": false, "fe80::1%eth0": false, "10.0.0.1": false, "n1": true, "127.1": true} {
		if got := IsName(host); got != want {
			t.Errorf("IsName(%q) = %v, want %v", host, got, want)
		}
	}
}

func TestNotHostPort(t *testing.T) {
	for addr, wantBrackets := range map[string]bool{
		"::1": true, "::1:7000": true, "fe80::1%eth0:7000": true, "1:2:3:4:5:6:7:8:7000": true,
		"": false, "7000": false, "10.0.0.1": false, "[::1]": false, "http://n1:7000": false, "n1:7000 n2:7000": false,
	} {
		if err := HostPortError(addr).Error(); strings.Contains(err, "in brackets") != wantBrackets || !strings.Contains(err, "want HOST:PORT") {
			t.Errorf("%q: got the error %q, want one that asks for HOST:PORT (mentioning brackets: %v)", addr, err, wantBrackets)
		}
	}
}

// TestOwn simulates a machine with the addresses 10.0.0.5, 192.168.0.5 and fd00::5. Its default
// route, if it has one, uses the first.
func TestOwn(t *testing.T) {
	routes := func(hasDefault bool) func(netip.AddrPort) (netip.Addr, bool) {
		return func(to netip.AddrPort) (netip.Addr, bool) {
			for prefix, from := range map[string]string{"127.0.0.0/8": "127.0.0.1", "::1/128": "::1", "192.168.0.0/24": "192.168.0.5", "fd00::/64": "fd00::5"} {
				if netip.MustParsePrefix(prefix).Contains(to.Addr()) {
					return netip.MustParseAddr(from), true
				}
			}
			return netip.AddrFrom4([4]byte{10, 0, 0, 5}), hasDefault && to.Addr().Is4()
		}
	}
	interfaces := func() []netip.Addr {
		return []netip.Addr{netip.MustParseAddr("127.0.0.1"), netip.MustParseAddr("169.254.0.1"), netip.MustParseAddr("10.0.0.5"), netip.MustParseAddr("192.168.0.5")}
	}
	for name, test := range map[string]struct {
		peers       []string
		onlyIPv4    bool
		noRoute     bool
		want        string
		wantNoRoute bool
	}{
		"no peers":                  {want: "10.0.0.5"},
		"a peer in a local network": {peers: []string{"192.168.0.7:7001"}, want: "192.168.0.5"},
		"the default route":         {peers: []string{"10.9.9.9:7001"}, want: "10.0.0.5"},
		"all on this machine":       {peers: []string{"127.0.0.1:7011", "localhost:7021"}, want: "127.0.0.1"},
		"one on this machine":       {peers: []string{"127.0.0.1:7011", "192.168.0.7:7001"}, want: "192.168.0.5"},
		"Debian's own-name address": {peers: []string{"127.0.1.1:7001"}, want: "10.0.0.5"},
		"one that is not known yet": {peers: []string{"127.0.0.1:7011", "a..b:7001"}, want: "10.0.0.5"},
		"over IPv6":                 {peers: []string{"[fd00::7]:7001"}, want: "fd00::5"},
		"IPv6 peer, IPv4 port":      {peers: []string{"[fd00::7]:7001"}, onlyIPv4: true, want: "10.0.0.5"},
		"no route":                  {noRoute: true, want: "10.0.0.5", wantNoRoute: true},
	} {
		f := Finder{Source: routes(!test.noRoute), Interfaces: interfaces}
		addr, hasRoute := f.OwnAddress(t.Context(), test.peers, test.onlyIPv4)
		if addr.String() != test.want || hasRoute == test.wantNoRoute {
			t.Errorf("%s: %v (has a route: %v), want %s", name, addr, hasRoute, test.want)
		}
	}
	alone := Finder{Source: routes(false /* hasDefault */), Interfaces: func() []netip.Addr { return nil }}
	if addr, hasRoute := alone.OwnAddress(t.Context(), nil /* peers */, false /* onlyIPv4 */); addr.String() != "127.0.0.1" || hasRoute {
		t.Errorf("without a network: %v (has a route: %v)", addr, hasRoute)
	}
}

// TestOwnAvoidsInterfacesThatAreDown uses a machine without routes, so OwnAddress must choose among its interfaces.
func TestOwnAvoidsInterfacesThatAreDown(t *testing.T) {
	// The name of each interface is its address.
	addrsOf := func(ifi *net.Interface) ([]net.Addr, error) {
		ip, network, err := net.ParseCIDR(ifi.Name)
		if err != nil {
			return nil, err
		}
		return []net.Addr{&net.IPNet{IP: ip, Mask: network.Mask}}, nil
	}
	down := net.Interface{Name: "10.0.0.5/8"}
	noCarrier := net.Interface{Name: "172.17.0.1/16", Flags: net.FlagUp}
	running6 := net.Interface{Name: "fd00::5/64", Flags: net.FlagUp | net.FlagRunning}
	running4 := net.Interface{Name: "192.168.0.5/24", Flags: net.FlagUp | net.FlagRunning}
	for want, interfaces := range map[string][]net.Interface{
		"192.168.0.5": {down, noCarrier, running6, running4},
		"fd00::5":     {down, noCarrier, running6},
		"172.17.0.1":  {down, noCarrier},
		"127.0.0.1":   {down},
	} {
		f := Finder{
			Source:     func(netip.AddrPort) (netip.Addr, bool) { return netip.Addr{}, false },
			Interfaces: func() []netip.Addr { return usableAddrs(interfaces, addrsOf) },
		}
		if got, hasRoute := f.OwnAddress(t.Context(), nil /* peers */, false /* onlyIPv4 */); got.String() != want || hasRoute {
			t.Errorf("got %v (has a route: %v), want %s without a route", got, hasRoute, want)
		}
	}
}
