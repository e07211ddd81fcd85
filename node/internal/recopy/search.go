package recopy

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/phrase"
	"github.com/flotilla-kv/flotilla/internal/base/tick"
	"github.com/flotilla-kv/flotilla/internal/protocol/mapcodec"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/logstore"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

const (
	// callTimeout limits the wait for one answer.
	callTimeout = 3 * time.Second
	// roundPause is the pause before the nodes are asked again.
	roundPause = time.Second
)

// logStart is the last entry that the log of a replica has dropped. Its index is 0 if there is none.
type logStart struct {
	replica raft.ReplicaKey
	index   raft.Index
	term    raft.Term
}

// logStarts has an element for each replica whose log can be loaded. It also returns an error if there is another one.
func logStarts(log *logstore.Store) (starts []logStart, firstErr error) {
	for _, record := range log.Replicas() {
		state, err := log.Load(record.ID)
		if err != nil {
			firstErr = cmp.Or(firstErr, err)
			continue
		}
		starts = append(starts, logStart{replica: record.ID, index: state.First - 1, term: state.FirstTerm})
	}
	return starts, firstErr
}

// canReplace reports whether another replica is whole, and has all entries through start. It can then get the later
// ones from this node's log, if it needs them.
func canReplace(other *flotillav1.LocalReplica, start logStart) bool {
	isWhole := other.GetApplied() > 0 && !other.GetDamaged() && !other.GetSuspect()
	return isWhole && raft.Index(other.GetLastIndex()) >= start.index && raft.Term(other.GetLastTerm()) >= start.term
}

// replicaSearch looks for an undamaged (whole) replica of each of this node's groups on other nodes. Open discards a
// damaged state store only after the search has succeeded, because those replicas have to replace it.
type replicaSearch struct {
	self raft.NodeID
	dial func(addr string) (grpc.ClientConnInterface, error)
	// shardMap is the newest map so far.
	shardMap *shardmap.Map
	// open lists the replicas for which nothing has been found yet.
	open []logStart
}

// run asks in rounds until each group has a whole replica, or ctx ends.
func (s *replicaSearch) run(ctx context.Context) error {
	for {
		nodes := s.reachNodes(ctx)
		s.dropRetiredGroups(ctx, nodes)
		s.open = slices.DeleteFunc(s.open, func(start logStart) bool { return s.hasWholeReplica(ctx, nodes, start) })
		if len(s.open) == 0 {
			return nil
		}
		if tick.Sleep(ctx, roundPause) != nil {
			var groups []uint64
			for _, start := range s.open {
				groups = append(groups, uint64(start.replica.Group))
			}
			return fmt.Errorf("no running node has a whole replica (groups: %s); start the other nodes, and then this one", phrase.IDs(groups))
		}
	}
}

// reachNodes asks all other nodes for their maps at once, and keeps the newest. It returns the nodes that have answered
// with a map of this cluster.
func (s *replicaSearch) reachNodes(ctx context.Context) map[raft.NodeID]flotillav1.ClusterClient {
	nodes := s.shardMap.Nodes
	clients, maps := make([]flotillav1.ClusterClient, len(nodes)), make([]*shardmap.Map, len(nodes))
	var calls sync.WaitGroup
	for i, n := range nodes {
		if n.ID == s.self {
			continue
		}
		if conn, err := s.dial(n.Addr); err == nil {
			clients[i] = flotillav1.NewClusterClient(conn)
			calls.Go(func() { maps[i] = s.askMap(ctx, clients[i], &flotillav1.GetMapRequest{AnyHash: true}) })
		}
	}
	calls.Wait()
	reached := make(map[raft.NodeID]flotillav1.ClusterClient)
	for i, m := range maps {
		if m == nil {
			continue
		}
		reached[nodes[i].ID] = clients[i]
		if m.Revision > s.shardMap.Revision {
			s.shardMap = m
		}
	}
	return reached
}

// askMap returns nil if the node does not answer, or belongs to another cluster.
func (s *replicaSearch) askMap(ctx context.Context, node flotillav1.ClusterClient, request *flotillav1.GetMapRequest) *shardmap.Map {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	encoded, err := node.GetMap(ctx, request)
	if err != nil || encoded.GetClusterId() != s.shardMap.ClusterID {
		return nil
	}
	m, err := mapcodec.Decode(encoded)
	if err != nil {
		return nil
	}
	return m
}

// dropRetiredGroups forgets the groups that no longer exist. Only the config group can tell, because any other map may
// be older than the group.
func (s *replicaSearch) dropRetiredGroups(ctx context.Context, nodes map[raft.NodeID]flotillav1.ClusterClient) {
	isUnlisted := func(start logStart) bool {
		_, isListed := s.shardMap.Group(start.replica.Group)
		return !isListed
	}
	if !slices.ContainsFunc(s.open, isUnlisted) {
		return
	}
	for _, node := range nodes { // Any node passes the request on, so each round asks only one.
		if m := s.askMap(ctx, node, &flotillav1.GetMapRequest{Linearizable: true, AnyHash: true}); m != nil {
			s.shardMap = m
			s.open = slices.DeleteFunc(s.open, isUnlisted)
		}
		return
	}
}

// hasWholeReplica asks the other voters of a group. It removes a node that does not answer from nodes.
func (s *replicaSearch) hasWholeReplica(ctx context.Context, nodes map[raft.NodeID]flotillav1.ClusterClient, start logStart) bool {
	group, _ := s.shardMap.Group(start.replica.Group)
	for _, member := range group.Members {
		node, isReached := nodes[member.Node]
		if !isReached || member.Learner {
			continue
		}
		ctx, cancel := context.WithTimeout(ctx, callTimeout)
		report, err := node.GetNodeReport(ctx, &flotillav1.GetNodeReportRequest{ReplicaOf: uint64(group.ID)})
		cancel()
		if err != nil {
			delete(nodes, member.Node)
		}
		if replica := report.GetReplica(); raft.ReplicaID(replica.GetReplicaId()) == member.Replica && canReplace(replica, start) {
			return true
		}
	}
	return false
}
