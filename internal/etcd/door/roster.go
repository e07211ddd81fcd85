package door

import (
	"maps"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/tick"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// Some clients send their first endpoint as the authority on all connections, also after that node has failed. They
// need the other addresses most then, so the port must still know that one as a node's.

// roster has the addresses of the etcd ports that this node has seen since it started.
type roster struct {
	mu   sync.Mutex // guards seen
	seen map[string]time.Time
}

// Limits of a roster.
const (
	rosterEvery = 5 * time.Second
	rosterMax   = 4096 // addresses
)

func (s *Server) followNodes() {
	for tick.Sleep(s.ctx, rosterEvery) == nil {
		s.roster.note(s.options.Nodes())
	}
}

// note adds the addresses of the nodes that are up. If there are too many, it forgets those seen longest ago.
func (r *roster) note(up []string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	now := time.Now()
	for _, addr := range up {
		r.seen[addr] = now
	}
	if len(r.seen) <= rosterMax {
		return
	}
	byAge := slices.SortedFunc(maps.Keys(r.seen), func(a, b string) int { return r.seen[a].Compare(r.seen[b]) })
	for _, addr := range byAge[:len(byAge)-rosterMax] {
		delete(r.seen, addr)
	}
}

// former returns addresses at which nodes have been. A node may have failed before this one started, and the map has
// no etcd ports. So it also counts as having been at its own host, with the port of the first node that is up.
func (r *roster) former(up []string, m *shardmap.Map) []string {
	r.mu.Lock()
	all := slices.Collect(maps.Keys(r.seen))
	r.mu.Unlock()
	if m == nil || len(up) == 0 {
		return all
	}
	_, port, _ := net.SplitHostPort(up[0]) // without a port, no client has called the result
	for _, n := range m.Nodes {
		host, _, err := net.SplitHostPort(n.Addr)
		if err == nil && (n.State == shardmap.NodeDown || n.State == shardmap.NodeRemoved) {
			all = append(all, net.JoinHostPort(host, port))
		}
	}
	return all
}
