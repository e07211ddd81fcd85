package reach

import (
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/backoff"
)

const (
	// The pause between two requests for a tunnel to one node doubles from pauseMin to pauseMax, and up to half of it
	// is taken off at random. Without it, the clients of a failed node would keep the servers busy with handshakes.
	// pauseMax is below the default timeout of a call.
	pauseMin = 250 * time.Millisecond
	pauseMax = 8 * time.Second
	// pausesSkipped is the number of doublings that are skipped if the node's own address has worked before, which
	// makes the first pause 2 to 4 seconds. Such a node is probably down, and its groups have other leaders by then.
	pausesSkipped = 4
	// serversMax is how many servers one attempt asks for a tunnel.
	serversMax = 3
	// targetsMax limits the history. At the limit, it starts anew.
	targetsMax = 4096
)

// history remembers how a client has reached each node: directly, or by a detour through a server that the user has named.
// From that it plans the next attempt, and the backoff between requests for tunnels.
type history struct {
	mu      sync.Mutex // mu guards the fields below.
	targets map[Target]targetHistory
	// server is the server to ask first, or empty.
	server string
}

type targetHistory struct {
	// isDirect is true if the address has led to its node, and has not failed since.
	isDirect bool
	// isDetour is true if the last connection was made through a server.
	isDetour bool
	// detourAt is the earliest time for the next request for a tunnel.
	detourAt time.Time
	// detourErr is why the last request for a tunnel has failed, or nil.
	detourErr error
	// pauses is how often the next pause is doubled. Each pause adds 1, and a connection resets it; see also
	// pausesSkipped.
	pauses int
	// generation grows with each connection and each pause. Attempts that began in the same generation and fail
	// start only one pause.
	generation int
	// failures counts the callers that got no connection. It is kept in the entry of the
	// Target that has only Addr set.
	failures int
}

func (t *targetHistory) pause() {
	t.detourAt = time.Now().Add(backoff.Backoff{First: pauseMin, Max: pauseMax}.Jittered(t.pauses, rand.Uint64()))
	t.pauses++
	t.generation++
}

// plan says how an attempt tries to reach a node.
type plan struct {
	// servers lists the servers to ask for a tunnel, after the node's own address was tried
	// alone for headStart.
	servers   []string
	headStart time.Duration
}

func (h *history) plan(target Target, servers []string, headStart time.Duration) plan {
	h.mu.Lock()
	defer h.mu.Unlock()
	t := h.targets[target]
	p := plan{headStart: headStart}
	if target.isServer() || target.Node == 0 || t.isDirect {
		return p
	}
	if t.isDetour {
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

// needsDetour reports whether the last connection to a target was a detour, or the client has reached nodes only
// through detours.
func (h *history) needsDetour(target Target) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	anyDetour, anyDirect := false, false
	for _, t := range h.targets {
		anyDetour = anyDetour || t.isDetour
		anyDirect = anyDirect || t.isDirect
	}
	hasOnlyDetours := anyDetour && !anyDirect
	return h.targets[target].isDetour || hasOnlyDetours
}

func (h *history) recordSuccess(target Target, isDetour bool) {
	h.update(target, func(t *targetHistory) {
		*t = targetHistory{isDirect: !isDetour, isDetour: isDetour, generation: t.generation + 1}
	})
}

// recordFailure records that a caller got no connection.
func (h *history) recordFailure(target Target) {
	h.update(Target{Addr: target.Addr}, func(t *targetHistory) { t.failures++ })
	h.update(target, func(t *targetHistory) {
		if t.isDirect {
			t.isDirect = false
			t.pauses = pausesSkipped
			t.pause()
		}
	})
}

// detourFailed begins a pause, unless the target's generation has changed since the servers were asked.
func (h *history) detourFailed(target Target, generation int, err error) {
	h.update(target, func(t *targetHistory) {
		if t.generation == generation {
			t.detourErr = err
			t.pause()
		}
	})
}

func (h *history) update(target Target, change func(*targetHistory)) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.targets == nil || len(h.targets) >= targetsMax {
		h.targets = make(map[Target]targetHistory)
	}
	t := h.targets[target]
	change(&t)
	h.targets[target] = t
}

func (h *history) lookup(target Target) targetHistory {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.targets[target]
}

func (h *history) failures(addr string) int { return h.lookup(Target{Addr: addr}).failures }

func (h *history) prefer(server string) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.server = server
}
