package reach

import (
	"math/rand/v2"
	"slices"
	"sync"
	"time"
)

const (
	// detourPause is the time between two requests for a tunnel to a node that is probably down. Without it, all clients
	// of a failed node would keep the servers busy with handshakes.
	detourPause = 10 * time.Second
	// serversMax is how many servers one attempt asks for a tunnel.
	serversMax = 3
	// addressesMax limits the history. At the limit, it starts anew.
	addressesMax = 4096
)

// history remembers which ways have worked, and decides which ones to try.
type history struct {
	mu        sync.Mutex // It guards the following fields.
	addresses map[string]addressHistory
	// server is the server that has responded last.
	server string
	// detours counts the addresses whose last connection was a detour.
	detours int
}

type addressHistory struct {
	// direct is true if the address has led to its node, and has not failed since.
	direct bool
	// detour is true if the last connection was made through a server.
	detour bool
	// detourAt is the earliest time for the next request for a tunnel.
	detourAt time.Time
	failures int
}

// plan says how an attempt tries to reach a node.
type plan struct {
	// servers are asked for a tunnel, after the node's own address has had its headStart.
	servers   []string
	headStart time.Duration
	// remote is true if the caller is known to need detours.
	remote bool
}

func (h *history) plan(to Target, servers []string) plan {
	h.mu.Lock()
	defer h.mu.Unlock()
	a := h.addresses[to.Addr]
	p := plan{headStart: headStart, remote: h.detours > 0}
	if to.isServer() || to.Node == 0 || a.direct || !p.remote && time.Now().Before(a.detourAt) {
		return p
	}
	if a.detour {
		p.headStart = 0
	}
	for _, i := range rand.Perm(len(servers)) {
		if servers[i] == h.server {
			p.servers = slices.Insert(p.servers, 0, servers[i])
		} else {
			p.servers = append(p.servers, servers[i])
		}
	}
	p.servers = p.servers[:min(len(p.servers), serversMax)]
	return p
}

func (h *history) reached(addr string, detour bool) {
	h.update(addr, func(a *addressHistory) {
		switch {
		case detour && !a.detour:
			h.detours++
		case !detour && a.detour:
			h.detours--
		}
		a.detour = detour
		a.direct = !detour
	})
}

// failed records that a caller got no connection. A node is probably down if its address has worked before, or if the
// caller reaches other nodes directly.
func (h *history) failed(addr string) {
	h.update(addr, func(a *addressHistory) {
		if now := time.Now(); a.direct || !now.Before(a.detourAt) && h.anyDirect() {
			a.detourAt = now.Add(detourPause)
		}
		a.direct = false
		a.failures++
	})
}

// anyDirect needs the lock.
func (h *history) anyDirect() bool {
	for _, a := range h.addresses {
		if a.direct {
			return true
		}
	}
	return false
}

func (h *history) update(addr string, change func(*addressHistory)) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.addresses == nil || len(h.addresses) >= addressesMax {
		h.addresses = make(map[string]addressHistory)
		h.detours = 0
	}
	a := h.addresses[addr]
	change(&a)
	h.addresses[addr] = a
}

func (h *history) failures(addr string) int {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.addresses[addr].failures
}

func (h *history) responded(server string) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.server = server
}
