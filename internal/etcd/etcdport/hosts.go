package etcdport

import (
	"cmp"
	"hash/crc32"
	"net"
	"net/netip"
	"net/url"
	"slices"
	"strings"

	"github.com/flotilla-kv/flotilla/internal/etcd/store"
)

// endpointsOf returns the addresses in an authority header, at least one. Most clients send HOST:PORT. Other forms are:
//
//	HOST                               the Go client 3.5.9, which also omits the brackets of an IPv6 address
//	http://HOST:PORT                   etcdctl 3.4
//	#initially=[HOST:PORT;HOST:PORT]   the Go client 3.5.0
//	HOST:PORT,HOST:PORT                the C core of gRPC, also with escapes
func endpointsOf(authority string) []string {
	if unescaped, err := url.PathUnescape(authority); err == nil {
		authority = unescaped
	}
	if list, ok := strings.CutPrefix(authority, "#initially=["); ok {
		authority = strings.TrimSuffix(list, "]")
	}
	endpoints := strings.SplitN(strings.ReplaceAll(authority, ";", ","), ",", urlsMax+1)
	endpoints = endpoints[:min(len(endpoints), urlsMax)]
	for i, endpoint := range endpoints {
		if _, rest, ok := strings.Cut(endpoint, "://"); ok {
			endpoints[i] = strings.Trim(rest, "/")
		}
	}
	otherEndpoints := slices.DeleteFunc(endpoints[1:], func(endpoint string) bool { return endpoint == "" })
	return endpoints[:1+len(otherEndpoints)]
}

// splitEndpoint returns the host and the port of an address. Either may be empty.
func splitEndpoint(endpoint string) (host, port string) {
	host, port, err := net.SplitHostPort(endpoint)
	if err != nil {
		return strings.Trim(endpoint, "[]"), ""
	}
	return host, port
}

// addMissingPort completes an address that has no port, because a client cannot dial it. The port is that of the first of
// knownAddrs with the same host, or else defaultPort, which may be empty. An empty address becomes knownAddrs[0].
func addMissingPort(endpoint string, knownAddrs []string, defaultPort string) string {
	host, port := splitEndpoint(endpoint)
	switch {
	case port != "":
		return endpoint
	case host == "":
		return knownAddrs[0]
	}
	// An invalid name is no prefix of any address.
	etcd, _ := etcdAt(endpoint)
	for _, addr := range knownAddrs {
		knownHost, knownPort := splitEndpoint(addr)
		if strings.EqualFold(host, knownHost) || strings.EqualFold(host, etcd+"."+knownHost) {
			return net.JoinHostPort(host, knownPort)
		}
	}
	return strings.TrimSuffix(net.JoinHostPort(host, defaultPort), ":")
}

// etcdAt returns the virtual etcd that an address names: the first label of its host. It returns "" for an IP address
// and for localhost.
func etcdAt(endpoint string) (name string, err error) {
	host, _ := splitEndpoint(endpoint)
	name, _, _ = strings.Cut(strings.ToLower(host), ".")
	if _, err := netip.ParseAddr(host); err == nil || name == "localhost" || host == "" {
		return "", nil
	}
	return name, store.CheckName(name)
}

// urlsMax limits the addresses in a list of members. Clients keep a connection to each.
const urlsMax = 5

// addressesFor returns the addresses to advertise to a client, starting with those that it has dialed. nodes lists the
// etcd ports that are up. They are added only if the client has dialed a current or former node directly, with or
// without its etcd's name as a prefix. Any other client uses a load balancer or a shared DNS name, and may be unable to
// reach individual nodes.
func addressesFor(dialed []string, etcd string, nodes, formerNodes []string) []string {
	firstDialed := strings.ToLower(dialed[0])
	// The name was validated when the call was admitted.
	dialedEtcd, _ := etcdAt(firstDialed)
	nodeAddrs := slices.Concat(nodes, formerNodes)
	for i, node := range nodeAddrs {
		if port, ok := strings.CutPrefix(node, "127.0.0.1:"); ok && strings.Contains("."+firstDialed, ".localhost:") {
			node = "localhost:" + port
		}
		nodeAddrs[i] = strings.ToLower(node)
		if dialedEtcd != "" {
			nodeAddrs[i] = dialedEtcd + "." + nodeAddrs[i]
		}
	}
	if !slices.Contains(nodeAddrs, firstDialed) {
		return dialed
	}
	nodes = nodeAddrs[:len(nodes)]
	// Order the nodes differently for each etcd, to spread the load.
	rank := func(node string) uint32 { return crc32.ChecksumIEEE([]byte(node + etcd)) }
	slices.SortFunc(nodes, func(a, b string) int { return cmp.Compare(rank(a), rank(b)) })
	addrs := slices.Clone(dialed)
	for _, node := range nodes {
		isListed := slices.ContainsFunc(addrs, func(other string) bool { return strings.EqualFold(other, node) })
		if len(addrs) < urlsMax && !isListed && leadsTo(node, dialedEtcd) {
			addrs = append(addrs, node)
		}
	}
	return addrs
}

// leadsTo reports whether endpoint is a usable address that selects the given virtual etcd. If etcd is empty, the
// address must select no virtual etcd.
func leadsTo(endpoint, etcd string) bool {
	if name, err := etcdAt(endpoint); err != nil || name != etcd {
		return false
	}
	_, err := netip.ParseAddrPort(strings.TrimPrefix(endpoint, etcd+"."))
	// An IP address cannot be prefixed with a name.
	return etcd == "" || err != nil
}
