package etcdport

import (
	"maps"
	"net"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/flotilla-kv/flotilla/internal/base/tick"
	"github.com/flotilla-kv/flotilla/internal/storage/disk"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// Some clients send their first endpoint as the authority on all connections, even after that node has failed. That is
// when they most need the other addresses, so the port must still recognize the address of a failed node.

// knownAddrs holds the addresses of all etcd ports that this node has seen. They are saved in a file, one per line.
type knownAddrs struct {
	// mu guards seen.
	mu   sync.Mutex
	seen map[string]time.Time
}

// The known addresses are updated at the interval knownAddrsEvery. There are at most knownAddrsMax.
const (
	knownAddrsEvery = 5 * time.Second
	knownAddrsMax   = 4096
)

func (s *Server) followNodes() {
	hasUnsavedChanges := false
	for tick.Sleep(s.ctx, knownAddrsEvery) == nil {
		hasUnsavedChanges = s.knownAddrs.record(s.options.Nodes()) || hasUnsavedChanges
		if !hasUnsavedChanges {
			continue
		}
		lines := strings.Join(s.knownAddrs.formerAddrs(nil, nil), "\n") + "\n"
		err := disk.WriteFile(vfs.Default, s.options.KnownAddrsFile, []byte(lines))
		hasUnsavedChanges = err != nil
		if hasUnsavedChanges {
			s.options.Logger.Debug("cannot save the addresses of the etcd ports", "error", err)
		}
	}
}

// load adds the addresses from a file. It ignores errors, whose only effect is that clients that dial a former node
// learn no other addresses.
func (r *knownAddrs) load(path string) {
	saved, _ := os.ReadFile(path)
	r.record(strings.Fields(string(saved)))
}

// record adds the addresses of the nodes that are up, and reports whether one is new. If there are too many, it
// forgets those seen longest ago.
func (r *knownAddrs) record(liveAddrs []string) (added bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	now := time.Now()
	for _, addr := range liveAddrs {
		_, isKnown := r.seen[addr]
		r.seen[addr] = now
		added = added || !isKnown
	}
	if len(r.seen) <= knownAddrsMax {
		return added
	}
	byAge := slices.SortedFunc(maps.Keys(r.seen), func(a, b string) int { return r.seen[a].Compare(r.seen[b]) })
	for _, addr := range byAge[:len(byAge)-knownAddrsMax] {
		delete(r.seen, addr)
	}
	return added
}

// formerAddrs returns all known addresses, including those still in use. It lacks nodes that failed
// before this one joined, and the shard map lists no etcd ports. So if m and liveAddrs are given, the method also guesses
// an address for each node that is down: its host, with the port of this node, which is first in liveAddrs.
func (r *knownAddrs) formerAddrs(liveAddrs []string, m *shardmap.Map) []string {
	r.mu.Lock()
	addrs := slices.Collect(maps.Keys(r.seen))
	r.mu.Unlock()
	if m == nil || len(liveAddrs) == 0 {
		return addrs
	}
	// On an error the port is empty, and the resulting addresses match no client's endpoint.
	_, port, _ := net.SplitHostPort(liveAddrs[0])
	for _, n := range m.Nodes {
		host, _, err := net.SplitHostPort(n.Addr)
		if err == nil && n.State == shardmap.NodeDown {
			addrs = append(addrs, net.JoinHostPort(host, port))
		}
	}
	return addrs
}
