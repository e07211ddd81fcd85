package gossip

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/flotilla-kv/flotilla/internal/base/clustername"
)

// Choice says which cluster a new node will join. The node asks its seeds (the --join addresses) which clusters they know,
// and joins none if they lead to several. That keeps it out of a foreign cluster that reuses an address.
type Choice struct {
	// Leads has a member of each cluster that the settings lead to, sorted by cluster id.
	Leads []Lead
	// Obstacle says why the node joins no cluster although there is one that it may belong to. Otherwise it is empty.
	Obstacle string
	// Ignored names the other clusters that have contacted the node recently, and says why it does not join them. It is
	// empty if there are none.
	Ignored string
}

// Lead is evidence of a cluster: one of its members, and the address through which that was found. It is no Raft leader.
type Lead struct {
	Meta
	// Via is a seed address as given in Options.Join, or else the member's gossip address.
	Via string
}

// String names the cluster and the address.
func (l Lead) String() string {
	if l.ClusterName != "" {
		return fmt.Sprintf("cluster %q (%s) at %s", l.ClusterName, l.ClusterID, l.Via)
	}
	return fmt.Sprintf("cluster %s at %s", l.ClusterID, l.Via)
}

// clusterID returns the cluster that the node joins, or "".
func (c Choice) clusterID() string {
	if len(c.Leads) != 1 || c.Obstacle != "" {
		return ""
	}
	return c.Leads[0].ClusterID
}

// sighting is the answer of the node at a seed address.
type sighting struct {
	// seed is the address as given in Options.Join, and gossipAddr is one of the addresses that it resolves to.
	seed, gossipAddr string
	members          []Member
}

// owner returns the member that has answered. It is unknown if the node advertises another address, as behind NAT.
func (s sighting) owner() (owner Member, isKnown bool) {
	for _, m := range s.members {
		if m.GossipAddr == s.gossipAddr && m.Boot >= owner.Boot {
			owner, isKnown = m, true
		}
	}
	return owner, isKnown
}

// leads returns the members through which the address leads to a cluster. If the node there belongs to a cluster, only
// that cluster counts. Otherwise all clusters that it knows do, because it is about to join one of them.
func (s sighting) leads() (leads []Lead) {
	members := s.members
	if owner, _ := s.owner(); owner.ClusterID != "" {
		members = []Member{owner}
	}
	for _, m := range members {
		if m.ClusterID != "" {
			leads = append(leads, Lead{Meta: m.Meta, Via: s.seed})
		}
	}
	return leads
}

// choose decides which cluster a node joins. The argument name is the name that the cluster must have, or empty.
//
// The argument founders has the members that this node knew without a cluster, and that have created one since. They
// count only if no seed leads to a cluster. Without them, a cluster could only be created on a node that the seeds of
// all others lead to.
func choose(name string, sightings []sighting, founders []Member) Choice {
	var leads []Lead
	for _, s := range sightings {
		leads = append(leads, s.leads()...)
	}
	if len(leads) == 0 {
		for _, m := range founders {
			if !clustername.Differ(name, m.ClusterName) {
				leads = append(leads, Lead{Meta: m.Meta, Via: m.GossipAddr})
			}
		}
	}
	// A node that has just joined may not know its cluster's name yet, so prefer a member with a name.
	slices.SortFunc(leads, func(a, b Lead) int {
		return cmp.Or(cmp.Compare(a.ClusterID, b.ClusterID), cmp.Compare(b.ClusterName, a.ClusterName), cmp.Compare(a.Via, b.Via))
	})
	leads = slices.CompactFunc(leads, func(a, b Lead) bool { return a.ClusterID == b.ClusterID })
	choice := Choice{Leads: leads}
	switch {
	case len(leads) > 1:
		choice.Obstacle = fmt.Sprintf("--join leads to %d clusters, %s: remove the wrong addresses, and restart this node", len(leads), listLeads(leads))
	case len(leads) == 1 && clustername.Differ(name, leads[0].ClusterName):
		choice.Obstacle = fmt.Sprintf("--join leads to %s, but --cluster-name is %q: correct one of them, and restart this node", leads[0], name)
	}
	return choice
}

func listLeads(leads []Lead) string {
	texts := make([]string, len(leads))
	for i, l := range leads {
		texts[i] = l.String()
	}
	return strings.Join(texts, " and ")
}
