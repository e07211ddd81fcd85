package httpport

import (
	"net/http"
	"net/netip"
	"net/url"
	"strings"

	"github.com/flotilla-kv/flotilla/node/internal/guard"
)

// MayShowKeyNames reports whether the page may show the names of keys in response to a request. That needs a login, because
// a proxy on the node's machine looks like a local browser. The exception is a node for development, which listens only on
// loopback.
func MayShowKeyNames(r *http.Request, isDevelopment bool) bool {
	visitor := guard.VisitorOf(r)
	if visitor == guard.AnonymousVisitor {
		return isDevelopment && isForLoopback(r)
	}
	return visitor == guard.KeyReadingVisitor
}

// isForLoopback reports whether a request names a loopback host. Another website could let its own name resolve to one.
func isForLoopback(r *http.Request) bool {
	host := (&url.URL{Host: r.Host}).Hostname()
	addr, err := netip.ParseAddr(host)
	return strings.EqualFold(host, "localhost") || (err == nil && addr.IsLoopback())
}
