package gossip

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/clustername"
	"github.com/flotilla-kv/flotilla/raft"
)

const (
	// foreignClustersMax limits the foreign clusters that a table remembers.
	foreignClustersMax = 8
	// strangerTTL is how long a foreign cluster is remembered. A cluster tries its seed addresses every joinPauseMax.
	strangerTTL = 6 * joinPauseMax
)

// memberTable holds the other gossip members, and decides whom this node accepts, so that clusters never mix. A new node
// first chooses its cluster by a scan, which asks all seed addresses whom they know. The table does no I/O, and is not safe
// for concurrent use.
//
// memberlist cannot drop a member that still responds. So the table also holds members that it does not accept, or no
// longer, and hides them.
type memberTable struct {
	// own is this node's metadata.
	own Meta
	// isStrict is Options.Strict, and hasSeeds is true if Options.Join is not empty.
	isStrict, hasSeeds bool
	// members is keyed by memberlist's names.
	members map[string]*memberEntry
	// visible caches the result of list. It is nil after a change.
	visible []Member
	// failures holds the announced failures of the nodes that have not started since.
	failures map[raft.NodeID]failure

	// choice is the result of the scan with the number choiceScan. lastScan is the number of the latest scan
	// that has begun.
	choice               Choice
	choiceScan, lastScan uint64
	// sightings holds the answers that choice is based on.
	sightings []sighting
	// foreignClusters holds the clusters whose members were refused while this node was choosing, by id.
	foreignClusters map[string]foreignCluster
}

type memberEntry struct {
	Member
	// wasNew is true if this node has known the member without a cluster.
	wasNew bool
	// next is set if the member has joined a cluster that this node has not chosen. It replaces Member when a scan
	// with a number above nextAfter ends. Until then the member stays visible, because it may be a seed: an init on this
	// node must ask it, or it would create a second cluster.
	next      *Meta
	nextAfter uint64
}

type foreignCluster struct {
	Lead
	seenAt time.Time
}

func newMemberTable(o Options) *memberTable {
	return &memberTable{own: o.Meta, isStrict: o.Strict, hasSeeds: len(o.Join) > 0, members: make(map[string]*memberEntry),
		failures: make(map[raft.NodeID]failure), foreignClusters: make(map[string]foreignCluster)}
}

// isChoosing reports whether this node has no cluster, and joins only the one that its settings lead to.
func (r *memberTable) isChoosing() bool { return r.isStrict && r.own.ClusterID == "" }

// accepts reports whether this node gossips with a peer.
func (r *memberTable) accepts(peer Meta) bool {
	switch {
	case !r.isChoosing():
		return r.own.ClusterID == "" || peer.ClusterID == "" || peer.ClusterID == r.own.ClusterID
	case peer.ClusterID == "":
		return !clustername.Differ(r.own.ClusterName, peer.ClusterName)
	case !r.hasSeeds && r.isNamesake(peer):
		return true
	}
	return peer.ClusterID == r.choice.clusterID()
}

// isNamesake reports whether a peer has the name that this node's cluster must have.
func (r *memberTable) isNamesake(peer Meta) bool {
	return peer.ClusterName != "" && peer.ClusterName == r.own.ClusterName
}

// acceptsList reports whether this node takes over the members that another node knows. One foreign member among them does not
// forbid it, because the other node cannot drop that member.
func (r *memberTable) acceptsList(peers []Member) bool {
	isWelcome := func(m Member) bool { return m.ClusterID != "" && r.accepts(m.Meta) }
	if slices.ContainsFunc(peers, isWelcome) {
		return true
	}
	if r.isStrict && r.own.ClusterID != "" {
		// These nodes may only have inherited an address that this cluster once used. If they want to join, they have
		// received this node's list in the same exchange, and will announce themselves.
		return false
	}
	return !slices.ContainsFunc(peers, func(m Member) bool { return !r.accepts(m.Meta) })
}

// put adds or updates a member.
func (r *memberTable) put(name string, m Member) {
	wasNew := m.ClusterID == ""
	if old := r.members[name]; old != nil {
		wasNew = wasNew || old.wasNew
	}
	r.members[name] = &memberEntry{Member: m, wasNew: wasNew}
	r.visible = nil
	r.forgetFailure(m.Meta)
}

func (r *memberTable) remove(name string) {
	delete(r.members, name)
	r.visible = nil
}

func (r *memberTable) setOwn(m Meta) {
	r.own = m
	r.visible = nil
}

// noteRefused records the metadata of a peer that this node does not accept. It reports whether that is news, which may
// change the members or the choice.
func (r *memberTable) noteRefused(name string, peer Member, now time.Time) (isNews bool) {
	isNews = r.noteForeignCluster(peer, now)
	entry := r.members[name]
	switch {
	case entry == nil || entry.Meta == peer.Meta:
		return isNews
	case !r.isChoosing() || entry.ClusterID != "":
		r.put(name, peer)
		return true
	case entry.next == nil:
		entry.nextAfter = r.lastScan
		isNews = true
	}
	entry.next = &peer.Meta
	return isNews
}

// noteForeignCluster records that the cluster of a peer has contacted this node, and reports whether that is news.
func (r *memberTable) noteForeignCluster(peer Member, now time.Time) (isNews bool) {
	if !r.isChoosing() || peer.ClusterID == "" {
		return false
	}
	maps.DeleteFunc(r.foreignClusters, func(_ string, s foreignCluster) bool { return now.Sub(s.seenAt) > strangerTTL })
	known, isKnown := r.foreignClusters[peer.ClusterID]
	if !isKnown && len(r.foreignClusters) == foreignClustersMax {
		return false
	}
	if !isKnown {
		known.Lead = Lead{Meta: peer.Meta, Via: peer.GossipAddr}
	}
	known.seenAt = now
	r.foreignClusters[peer.ClusterID] = known
	return !isKnown
}

// beginScan returns the number of a new scan of the seeds.
func (r *memberTable) beginScan() uint64 {
	r.lastScan++
	return r.lastScan
}

// endScan chooses a cluster from what a scan has found, unless a later scan has ended already.
func (r *memberTable) endScan(scan uint64, found findings) {
	if scan < r.choiceScan {
		return
	}
	// An address that falls silent keeps its last answer. Otherwise a node that waits between two clusters would join the
	// wrong one as soon as a node of the right one restarts.
	hasNewAnswer := func(s sighting) bool { return !found.isSilent[s.gossipAddr] && !found.isSilent[nameKey(s.seed)] }
	r.sightings = append(slices.DeleteFunc(r.sightings, hasNewAnswer), found.sightings...)
	var founders []Member
	for _, entry := range r.members {
		if entry.next != nil && scan > entry.nextAfter {
			entry.Meta, entry.next = *entry.next, nil
		}
		// The node that creates a cluster gets the id 1.
		if entry.wasNew && entry.ClusterID != "" && entry.Node == 1 {
			founders = append(founders, entry.Member)
		}
	}
	if r.hasSeeds && !found.reachesAnySeed {
		// The seeds may belong to another cluster than the founder's, which may only have had this node's address.
		founders = nil
	}
	r.choice, r.choiceScan = choose(r.own.ClusterName, r.sightings, founders), scan
	r.visible = nil
}

// currentChoice returns the choice, together with the clusters that it leaves out.
func (r *memberTable) currentChoice(now time.Time) Choice {
	if !r.isChoosing() {
		return Choice{}
	}
	choice := r.choice
	choice.Leads = slices.Clone(choice.Leads)
	var ignored []Lead
	for _, id := range slices.Sorted(maps.Keys(r.foreignClusters)) {
		isLed := slices.ContainsFunc(choice.Leads, func(l Lead) bool { return l.ClusterID == id })
		if s := r.foreignClusters[id]; !isLed && now.Sub(s.seenAt) <= strangerTTL {
			ignored = append(ignored, s.Lead)
		}
	}
	if len(ignored) == 0 {
		return choice
	}
	namesake := slices.IndexFunc(ignored, func(l Lead) bool { return r.isNamesake(l.Meta) })
	hasLead, hasName := len(choice.Leads) > 0, r.own.ClusterName != ""
	// In the first two cases this is probably a member that has lost its disk, so init must not create a second cluster.
	switch {
	case !hasLead && namesake >= 0:
		choice.Obstacle = fmt.Sprintf("%s has contacted this node, but --join does not lead there: add that address, and restart this node", ignored[namesake])
	case !hasLead && !hasName && len(r.sightings) == 0:
		choice.Obstacle = fmt.Sprintf("%s has contacted this node, and no --join address leads to another node: "+
			"restart it with that address in --join, or, for a separate cluster, with a new --cluster-name", ignored[0])
	case r.hasSeeds:
		choice.Ignored = fmt.Sprintf("this node was contacted by %s, but does not join, because --join does not lead there", listLeads(ignored))
	case hasName:
		choice.Ignored = fmt.Sprintf("this node was contacted by %s, but does not join, because --cluster-name is %q", listLeads(ignored), r.own.ClusterName)
	}
	return choice
}

// list returns the accepted members, as Gossip.Members describes. The caller must not modify the result.
func (r *memberTable) list() []Member {
	if r.visible == nil {
		var accepted []Member
		for _, entry := range r.members {
			if r.accepts(entry.Meta) {
				accepted = append(accepted, entry.Member)
			}
		}
		r.visible = latestBoots(accepted)
	}
	return r.visible
}

// hasAddr reports whether an accepted member has this gossip address.
func (r *memberTable) hasAddr(gossipAddr string) bool {
	for _, entry := range r.members {
		if entry.GossipAddr == gossipAddr && r.accepts(entry.Meta) {
			return true
		}
	}
	return false
}

// latestBoots keeps only the latest start of each node, and sorts the result by address. Members without a node id are
// deduplicated by address.
func latestBoots(members []Member) []Member {
	slices.SortFunc(members, func(a, b Member) int {
		return cmp.Or(cmp.Compare(b.Boot, a.Boot), cmp.Compare(a.Addr, b.Addr))
	})
	// Every cluster numbers its nodes from 1, so an id alone does not identify a node.
	type identity struct {
		cluster, addr string
		node          uint64
	}
	seen := make(map[identity]bool)
	var latest []Member
	for _, m := range members {
		id := identity{cluster: m.ClusterID, node: uint64(m.Node)}
		if m.Node == 0 {
			id = identity{addr: m.Addr}
		}
		if !seen[id] {
			seen[id] = true
			latest = append(latest, m)
		}
	}
	slices.SortFunc(latest, func(a, b Member) int {
		return cmp.Or(cmp.Compare(a.Addr, b.Addr), cmp.Compare(a.Node, b.Node), cmp.Compare(a.ClusterID, b.ClusterID))
	})
	return latest
}
