package node

import (
	"net"
	"net/http"
	"net/netip"
	"strings"

	"github.com/flotilla-kv/flotilla/internal/keys/access"
	"github.com/flotilla-kv/flotilla/internal/ops/console"
	"github.com/flotilla-kv/flotilla/node/internal/guard"
)

// newConsole returns the web page that shows the cluster. It may use half of the HTTP port's connections, so that
// metrics and health checks have the rest.
func (n *Node) newConsole(connections int) *console.Console {
	return console.New(console.Options{
		Cluster:     n.ctrl,
		NewObserver: func() console.Observer { return n.ctrl.Observe() },
		Map:         n.ctrl.Maps().Current,
		Name:        n.options.Name,
		Version:     release(),
		PagesMax:    connections / 2,
		MayShowKeyNames: func(r *http.Request) bool {
			visitor := guard.VisitorOf(r)
			if visitor == guard.AnonymousVisitor {
				return isLocal(r)
			}
			return visitor == guard.KeyReadingVisitor
		},
	})
}

// Console writes the web page that a browser shows at the HTTP port.
func (n *Node) Console(w http.ResponseWriter, r *http.Request) { n.servers.http.pages.ServePage(w, r) }

// protectPage requires the node's password or that of a user, if one is set.
func (n *Node) protectPage(next http.Handler) http.Handler {
	return n.servers.guard.ProtectPage(access.HashNodePasswords(n.options.HTTPPassword, n.options.HTTPPasswordTyped), next)
}

// isLocal reports whether a request comes from a browser on this machine. It recognizes a
// local proxy by its headers, or by HTTP/1.0, which nginx uses by default. Other proxies
// look like a browser. It also checks the Host header, to prevent DNS rebinding by another
// website.
func isLocal(r *http.Request) bool {
	if !r.ProtoAtLeast(1, 1) {
		return false
	}
	for _, name := range []string{"Forwarded", "X-Forwarded-For", "X-Forwarded-Host", "X-Real-Ip", "Via"} {
		if r.Header.Get(name) != "" {
			return false
		}
	}
	requestedHost := r.Host
	if host, _, err := net.SplitHostPort(requestedHost); err == nil {
		requestedHost = host
	}
	caller, err := netip.ParseAddrPort(r.RemoteAddr)
	return err == nil && caller.Addr().Unmap().IsLoopback() && isLoopbackName(requestedHost)
}

func isLoopbackName(host string) bool {
	addr, err := netip.ParseAddr(strings.Trim(host, "[]"))
	isLoopbackAddr := err == nil && addr.Unmap().IsLoopback()
	return strings.EqualFold(host, "localhost") || isLoopbackAddr
}
