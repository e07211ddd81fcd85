package transport

import (
	"slices"
	"sync"

	"github.com/flotilla-kv/flotilla/raft"
)

// circle says which peers this node pings, and keeps what it knows of the others.
type circle struct {
	mu       sync.Mutex           // guards all below; taken before the lock of a peer
	partners map[raft.NodeID]bool // nil: all peers
	watches  bool                 // see WatchAll
	old      bool                 // a peer has an earlier version
	silent   []raft.NodeID        // never modified, only replaced
	roster   *roster              // the latest that was made here or has arrived; nil: none
	current  bool                 // the node that made roster is up and still watches
}

// roster is what a node that watches tells the others. It is never modified.
type roster struct {
	serving []raft.NodeID // ascending; see Transport.Serves
}

// wantedLocked is the pace that this node wants with a peer. Earlier versions pass no roster on, so
// beside them all nodes ping each other.
func (c *circle) wantedLocked(node raft.NodeID) pace {
	switch {
	case c.partners == nil || c.partners[node] || c.old:
		return paceQuick
	case c.watches:
		return paceSlow
	}
	return paceNone
}

// changeCircle makes a change under the lock, and tells all peers what is wanted of them.
func (t *Transport) changeCircle(change func(*circle)) {
	c, now := &t.circle, t.opts.Clock()
	c.mu.Lock()
	defer c.mu.Unlock()
	change(c)
	for id, p := range *t.peers.Load() {
		p.want(now, c.wantedLocked(id))
	}
}

// SetPartners names the peers that this node needs to ping every PingInterval. Until it is called, that is
// all of them. Other peers are pinged only if they ask for it; see also Ask and WatchAll.
func (t *Transport) SetPartners(nodes []raft.NodeID) {
	partners := make(map[raft.NodeID]bool, len(nodes))
	for _, node := range nodes {
		partners[node] = true
	}
	t.changeCircle(func(c *circle) { c.partners = partners })
}

// WatchAll says whether this node also pings the peers that are not its partners, ten times more slowly,
// and tells all of them what it finds; see Serves. One node of a cluster should do so.
func (t *Transport) WatchAll(watches bool) { t.changeCircle(func(c *circle) { c.watches = watches }) }

// Ask pings a node like a partner for two seconds, so that soon either Alive or Silent is true of it.
func (t *Transport) Ask(node raft.NodeID) {
	if p := t.peer(node); p != nil {
		p.ask(t.opts.Clock())
	}
}

// Silent reports whether a node is pinged and does not answer. A node that is not pinged is neither Alive
// nor Silent.
func (t *Transport) Silent(node raft.NodeID) bool {
	p := t.peer(node)
	return p != nil && p.state().silent
}

// Serves reports whether a peer is up, has its finder port open and is not about to stop. If this node
// does not ping the peer, it goes by the node that watches all. current is false if there is none now, so
// that the answer may be of any age.
func (t *Transport) Serves(node raft.NodeID) (serves, current bool) {
	p := t.peer(node)
	if p == nil {
		return false, true
	}
	t.circle.mu.Lock()
	defer t.circle.mu.Unlock()
	return t.circle.servesLocked(p)
}

func (c *circle) servesLocked(p *peer) (serves, current bool) {
	if s := p.state(); s.up || s.silent {
		return s.serves, true
	}
	if c.roster != nil {
		_, serves = slices.BinarySearch(c.roster.serving, p.id)
	}
	return serves, c.current
}

// passOn records a survey, and pings the peers at once that have to hear of it.
func (t *Transport) passOn(s survey) {
	t.lateness.Store(int64(s.lateness))
	c := &t.circle
	c.mu.Lock()
	oldChanged, silentChanged, rosterChanged := c.old != s.old, !slices.Equal(c.silent, s.silent), false
	c.silent, c.current = s.silent, c.watches || s.roster != nil
	if c.watches {
		if r := t.rosterLocked(); c.roster == nil || !slices.Equal(c.roster.serving, r.serving) {
			c.roster, rosterChanged = r, true
		}
	} else if s.roster != nil {
		c.roster = s.roster
	}
	c.mu.Unlock()
	if oldChanged {
		t.changeCircle(func(c *circle) { c.old = s.old })
	}
	if rosterChanged || silentChanged {
		for _, p := range *t.peers.Load() {
			if rosterChanged || p.state().watches {
				signal(p.kick)
			}
		}
	}
}

// rosterLocked lists the nodes that serve. Until a peer has answered or is silent, the last roster counts.
func (t *Transport) rosterLocked() *roster {
	peers := *t.peers.Load()
	serving := make([]raft.NodeID, 0, len(peers)+1)
	if t.finder.Load() && !t.leaving.Load() {
		serving = append(serving, t.identity.Self)
	}
	for id, p := range peers {
		if serves, _ := t.circle.servesLocked(p); serves {
			serving = append(serving, id)
		}
	}
	slices.Sort(serving)
	return &roster{serving}
}

// annotate adds to a ping what its receiver has to know of other nodes. sent is the roster that the stream
// has carried last. It returns the next such value.
func (c *circle) annotate(p *ping, to peerState, sent *roster) *roster {
	c.mu.Lock()
	defer c.mu.Unlock()
	if to.watches {
		p.silent = new(c.silent)
	}
	if p.watches = c.watches; c.watches && c.roster != sent {
		p.roster = c.roster
		return c.roster
	}
	return sent
}

// checkSilent pings the nodes quickly that a peer finds silent, if this node watches. So it learns of a
// death nearly as soon as the partners of the dead node do.
func (t *Transport) checkSilent(nodes []raft.NodeID) {
	t.circle.mu.Lock()
	watches := t.circle.watches
	t.circle.mu.Unlock()
	if watches {
		for _, node := range nodes {
			t.Ask(node)
		}
	}
}
