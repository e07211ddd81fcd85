package httpport

import (
	"net"
	"net/http"
	"net/netip"
	"strings"

	"github.com/flotilla-kv/flotilla/node/internal/guard"
)

// MayShowKeyNames reports whether the page may show the names of keys in response to a request.
func MayShowKeyNames(r *http.Request) bool {
	visitor := guard.VisitorOf(r)
	if visitor == guard.AnonymousVisitor {
		return isLocal(r)
	}
	return visitor == guard.KeyReadingVisitor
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
