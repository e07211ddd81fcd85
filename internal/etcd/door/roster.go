package door

import (
	"maps"
	"net"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/flotilla-kv/flotilla/internal/base/disk"
	"github.com/flotilla-kv/flotilla/internal/base/tick"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// Some clients send their first endpoint as the authority on all connections, also after that node has failed. They
// need the other addresses most then, so the port must still know that one as a node's.

// roster has the addresses of the etcd ports that this node has seen. A file keeps them, one in each line.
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
	unsaved := false
	for tick.Sleep(s.ctx, rosterEvery) == nil {
		if unsaved = s.roster.note(s.options.Nodes()) || unsaved; !unsaved {
			continue
		}
		lines := strings.Join(s.roster.former(nil, nil), "\n") + "\n"
		err := disk.WriteFile(vfs.Default, s.options.RosterFile, []byte(lines))
		if unsaved = err != nil; unsaved {
			s.options.Logger.Debug("cannot save the addresses of the etcd ports", "error", err)
		}
	}
}

// load notes the addresses of a file. Without it, only clients that call a former node get no other addresses.
func (r *roster) load(path string) {
	saved, _ := os.ReadFile(path)
	r.note(strings.Fields(string(saved)))
}

// note adds the addresses of the nodes that are up, and reports whether one is new. If there are too many, it
// forgets those seen longest ago.
func (r *roster) note(up []string) (added bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	now := time.Now()
	for _, addr := range up {
		_, known := r.seen[addr]
		r.seen[addr], added = now, added || !known
	}
	if len(r.seen) <= rosterMax {
		return added
	}
	byAge := slices.SortedFunc(maps.Keys(r.seen), func(a, b string) int { return r.seen[a].Compare(r.seen[b]) })
	for _, addr := range byAge[:len(byAge)-rosterMax] {
		delete(r.seen, addr)
	}
	return added
}

// former returns addresses at which nodes have been. A node may have failed before this one joined, and the map has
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
		if err == nil && n.State == shardmap.NodeDown {
			all = append(all, net.JoinHostPort(host, port))
		}
	}
	return all
}
