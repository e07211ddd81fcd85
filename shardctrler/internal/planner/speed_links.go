package planner

import (
	"cmp"
	"slices"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
)

// This file compares nodes by their ping times, so that SpeedWatch can find those that would be slow leaders. A voter's
// reach is its time to reach a majority of a group: the round trip to the peer that completes that majority.

// Work is what a node does that may delay its own pings.
type Work struct {
	BytesPerSecond uint64
	Cores          float64
}

// Less work than this delays no ping.
const (
	workBytesMin = 64 << 10
	workCoresMin = 0.2
)

// exceeds reports whether w is clearly more work than other.
func (w Work) exceeds(other Work) bool {
	return (w.BytesPerSecond >= workBytesMin && w.BytesPerSecond/2 > other.BytesPerSecond) || (w.Cores >= workCoresMin && w.Cores > 1.5*other.Cores)
}

// Links holds the round-trip times that the nodes have reported for each pair of them, and how busy each node is.
type Links struct {
	roundTrips map[[2]raft.NodeID]topology.RoundTrip
	work       map[raft.NodeID]Work
}

// NewLinks returns Links without any report.
func NewLinks() *Links {
	return &Links{roundTrips: make(map[[2]raft.NodeID]topology.RoundTrip), work: make(map[raft.NodeID]Work)}
}

func unordered[T cmp.Ordered](a, b T) [2]T { return [2]T{min(a, b), max(a, b)} }

// Add adds what one end of a link has measured. The worse end counts, because only the receiver notices a stalled
// stream. The lower usual time counts, because a node that restarts forgets its past.
func (l *Links) Add(from, to raft.NodeID, r topology.RoundTrip) {
	if other, known := l.roundTrips[unordered(from, to)]; known {
		r = topology.RoundTrip{Base: max(r.Base, other.Base), Peak: max(r.Peak, other.Peak), Usual: min(r.Usual, other.Usual)}
	}
	l.roundTrips[unordered(from, to)] = r
}

// SetWork records the work of a node.
func (l *Links) SetWork(node raft.NodeID, w Work) { l.work[node] = w }

func compareReaches(a, b topology.Reach) int { return cmp.Compare(a.Peak, b.Peak) }

// reaches returns the reach of each voter of a group that has measured links to a majority, the fastest first.
func (l *Links) reaches(voters []raft.NodeID) (all []topology.Reach) {
	peers := make([]topology.Reach, 0, topology.ReplicasMax)
	for _, node := range voters {
		peers = peers[:0]
		for _, peer := range voters {
			if r, known := l.roundTrips[unordered(node, peer)]; known && peer != node {
				peers = append(peers, topology.Reach{RoundTrip: r, Node: node, Peer: peer})
			}
		}
		if needed := len(voters) / 2; len(peers) >= needed {
			slices.SortStableFunc(peers, compareReaches)
			all = append(all, peers[needed-1])
		}
	}
	slices.SortStableFunc(all, compareReaches)
	return all
}

// comparedVotersMin is the number of voters that a comparison needs. Two voters have only the link between them.
const comparedVotersMin = 3

// standings returns, for each voter of a group with at least comparedVotersMin voters, its best reach in any group (Own),
// and the reach of the fastest other voter in each of its groups (Rivals).
func (l *Links) standings(s *topology.State) map[raft.NodeID]*topology.Standing {
	all := make(map[raft.NodeID]*topology.Standing, len(s.Nodes))
	var voters []raft.NodeID
	for _, g := range s.Groups {
		voters = voters[:0]
		for _, m := range g.Members {
			if !m.Learner {
				voters = append(voters, m.Node)
			}
		}
		if len(voters) < comparedVotersMin {
			continue
		}
		for _, id := range voters {
			if all[id] == nil {
				all[id] = new(topology.Standing)
			}
		}
		reaches := l.reaches(voters)
		for i, r := range reaches {
			st := all[r.Node]
			if st.Own.Node == 0 || r.Peak < st.Own.Peak {
				st.Own = r
			}
			switch {
			case len(reaches) < comparedVotersMin:
			case i == 0:
				st.Rivals = append(st.Rivals, reaches[1])
			default:
				st.Rivals = append(st.Rivals, reaches[0])
			}
		}
	}
	return all
}

// fastestBetweenZones returns the fastest link for each pair of different zones.
func (l *Links) fastestBetweenZones(s *topology.State) map[[2]string]topology.RoundTrip {
	fastest := make(map[[2]string]topology.RoundTrip)
	for ends, r := range l.roundTrips {
		if zones := zonesOfLink(s, ends[0], ends[1]); zones[0] != zones[1] {
			best := cmp.Or(fastest[zones], r)
			fastest[zones] = topology.RoundTrip{Base: min(best.Base, r.Base), Peak: min(best.Peak, r.Peak)}
		}
	}
	return fastest
}

func zonesOfLink(s *topology.State, a, b raft.NodeID) [2]string {
	first, _ := s.Node(a)
	second, _ := s.Node(b)
	return unordered(first.Zone, second.Zone)
}
