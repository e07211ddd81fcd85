package transport

import (
	"slices"
	"sync"

	"github.com/flotilla-kv/flotilla/internal/base/wakeup"
	"github.com/flotilla-kv/flotilla/raft"
)

// pingPolicy decides which peers this node pings. A large cluster cannot afford pings between all nodes, so a node pings its
// partners, the nodes with which it shares a group. One node, the watcher, pings all others, and sends them the list of
// nodes that serve clients. That list covers the peers that this node does not ping; see WatchAll.
type pingPolicy struct {
	// mu guards the fields below. It is acquired before peer.mu.
	mu sync.Mutex
	// partners is the set from SetPartners. If it is nil, all peers are partners.
	partners map[raft.NodeID]bool
	// isWatcher is true if this node is the watcher.
	isWatcher bool
	// silentPeers lists the peers that do not answer. The slice is replaced, never modified.
	silentPeers []raft.NodeID
	// servingList is the latest serving list that this node has built or received, or nil.
	servingList *servingList
	// servingListCurrent is true if the node that built it is up and is still the watcher.
	servingListCurrent bool
}

// servingList is the list of serving nodes that the watcher sends to all others. It is immutable.
type servingList struct {
	// serving is sorted. nodeTransport.Serves defines when a node serves.
	serving []raft.NodeID
}

// wantedPaceLocked returns the pace at which this node wants to ping a peer.
func (c *pingPolicy) wantedPaceLocked(node raft.NodeID) pace {
	switch {
	case c.partners == nil || c.partners[node]:
		return paceQuick
	case c.isWatcher:
		return paceSlow
	}
	return paceNone
}

// updatePolicy calls the given function under the lock, and then updates the pace of all peers.
func (t *Transport) updatePolicy(change func(*pingPolicy)) {
	c, now := &t.policy, t.opts.Clock()
	c.mu.Lock()
	defer c.mu.Unlock()
	change(c)
	for id, p := range *t.peers.Load() {
		p.setWantedPace(now, c.wantedPaceLocked(id))
	}
}

// SetPartners sets the peers that this node pings every PingInterval. Before the first call, all peers are partners.
// Other peers are pinged only if they request it; see also Ask.
func (t *Transport) SetPartners(nodes []raft.NodeID) {
	partners := make(map[raft.NodeID]bool, len(nodes))
	for _, node := range nodes {
		partners[node] = true
	}
	t.updatePolicy(func(c *pingPolicy) { c.partners = partners })
}

// Ask pings a node every PingInterval for the next two seconds, so that either
// Alive or Silent soon returns true for it.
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

func (c *pingPolicy) servesLocked(p *peer) (serves, current bool) {
	if s := p.state(); s.up || s.silent {
		return s.serves, true
	}
	if c.servingList != nil {
		_, serves = slices.BinarySearch(c.servingList.serving, p.id)
	}
	return serves, c.servingListCurrent
}

// publishSummary records the result of a periodic check of all peers. It
// immediately pings the peers that need to learn of a change.
func (t *Transport) publishSummary(s peersSummary) {
	t.lateness.Store(int64(s.lateness))
	c := &t.policy
	c.mu.Lock()
	silentChanged := !slices.Equal(c.silentPeers, s.silentPeers)
	servingListChanged := false
	c.silentPeers = s.silentPeers
	c.servingListCurrent = c.isWatcher || s.servingList != nil
	if c.isWatcher {
		if r := t.servingListLocked(); c.servingList == nil || !slices.Equal(c.servingList.serving, r.serving) {
			c.servingList = r
			servingListChanged = true
		}
	} else if s.servingList != nil {
		c.servingList = s.servingList
	}
	c.mu.Unlock()
	if servingListChanged || silentChanged {
		for _, p := range *t.peers.Load() {
			if servingListChanged || p.state().isWatcher {
				wakeup.Send(p.pingNow)
			}
		}
	}
}

// servingListLocked builds a new serving list. A peer that is neither up nor silent yet keeps its status from the previous serving list.
func (t *Transport) servingListLocked() *servingList {
	peers := *t.peers.Load()
	serving := make([]raft.NodeID, 0, len(peers)+1)
	if t.finderOpen.Load() && !t.leaving.Load() {
		serving = append(serving, t.identity.Self)
	}
	for id, p := range peers {
		if serves, _ := t.policy.servesLocked(p); serves {
			serving = append(serving, id)
		}
	}
	slices.Sort(serving)
	return &servingList{serving}
}

// annotate completes an outgoing ping. If the recipient is the watcher, it
// adds our silent peers. If this node is the watcher, it adds the serving list
// unless that equals lastSent, the last serving list sent on the stream. It returns
// the new value for lastSent.
func (c *pingPolicy) annotate(p *ping, recipient peerState, lastSent *servingList) *servingList {
	c.mu.Lock()
	defer c.mu.Unlock()
	if recipient.isWatcher {
		p.silentPeers = new(c.silentPeers)
	}
	p.isWatcher = c.isWatcher
	if c.isWatcher && c.servingList != lastSent {
		p.servingList = c.servingList
		return c.servingList
	}
	return lastSent
}

// pingReportedSilent makes the watcher ping, at the quick pace, the nodes that a peer reports as silent. The watcher thus
// detects a dead node almost as soon as that node's partners do.
func (t *Transport) pingReportedSilent(nodes []raft.NodeID) {
	t.policy.mu.Lock()
	isWatcher := t.policy.isWatcher
	t.policy.mu.Unlock()
	if isWatcher {
		for _, node := range nodes {
			t.Ask(node)
		}
	}
}
