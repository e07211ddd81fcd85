package door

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
//	http://HOST:PORT                   etcdctl 3.4
//	#initially=[HOST:PORT;HOST:PORT]   the Go client 3.5.0
//	HOST:PORT,HOST:PORT                the C core of gRPC, also with escapes
func endpointsOf(authority string) []string {
	if plain, err := url.PathUnescape(authority); err == nil {
		authority = plain
	}
	if list, is := strings.CutPrefix(authority, "#initially=["); is {
		authority = strings.TrimSuffix(list, "]")
	}
	all := strings.SplitN(strings.ReplaceAll(authority, ";", ","), ",", urlsMax+1)
	all = all[:min(len(all), urlsMax)]
	for i, endpoint := range all {
		if _, rest, has := strings.Cut(endpoint, "://"); has {
			all[i] = strings.Trim(rest, "/")
		}
	}
	return all
}

// etcdAt returns the virtual etcd that an address names: the first label of its host. It returns "" for an IP address
// and for localhost.
func etcdAt(endpoint string) (name string, err error) {
	host, _, err := net.SplitHostPort(endpoint)
	if err != nil {
		host = strings.Trim(endpoint, "[]")
	}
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
func addressesFor(called []string, etcd string, nodes, former []string) []string {
	first := strings.ToLower(called[0])
	// The name was validated when the call was admitted.
	named, _ := etcdAt(first)
	known := slices.Concat(nodes, former)
	for i, node := range known {
		if port, is := strings.CutPrefix(node, "127.0.0.1:"); is && strings.Contains("."+first, ".localhost:") {
			node = "localhost:" + port
		}
		known[i] = strings.ToLower(node)
		if named != "" {
			known[i] = named + "." + known[i]
		}
	}
	if !slices.Contains(known, first) {
		return called
	}
	nodes = known[:len(nodes)]
	// Order the nodes differently for each etcd, to spread the load.
	rank := func(node string) uint32 { return crc32.ChecksumIEEE([]byte(node + etcd)) }
	slices.SortFunc(nodes, func(a, b string) int { return cmp.Compare(rank(a), rank(b)) })
	all := slices.Clone(called)
	for _, node := range nodes {
		listed := slices.ContainsFunc(all, func(other string) bool { return strings.EqualFold(other, node) })
		if len(all) < urlsMax && !listed && leadsTo(node, named) {
			all = append(all, node)
		}
	}
	return all
}

// leadsTo reports whether endpoint is a usable address that selects the etcd named. If named is empty, the address must
// select no etcd.
func leadsTo(endpoint, named string) bool {
	if name, err := etcdAt(endpoint); err != nil || name != named {
		return false
	}
	_, err := netip.ParseAddrPort(strings.TrimPrefix(endpoint, named+"."))
	// An IP address cannot be prefixed with a name.
	return named == "" || err != nil
}
