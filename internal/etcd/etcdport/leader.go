package etcdport

import (
	"context"
	"sync"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/flotilla-kv/flotilla/internal/etcd/virtual"
	"github.com/flotilla-kv/flotilla/raft"
)

// A client can ask that its call fails at once if there is no leader, so that it can try another endpoint. The node's
// pings show whether it reaches a majority of a group directly. Even if it does not, requests may still reach the group
// through a third node. So if the pings fail, the node also tries a read, which all calls for the group share.

// leaderWait is how long that read may take before calls are refused.
const leaderWait = 250 * time.Millisecond

func requiresLeader(ctx context.Context) bool {
	return header(ctx, rpctypes.MetadataRequireLeaderKey) == rpctypes.MetadataHasLeader
}

// checkLeader returns ErrGRPCNoLeader if the call requires a leader, and the group of the etcd seems to have none.
func (s *Server) checkLeader(ctx context.Context, etcd string) error {
	if s.options.HasQuorum == nil || !requiresLeader(ctx) || ctx.Value(detachedKey{}) != nil {
		return nil
	}
	group := s.groupOf(etcd)
	if s.options.HasQuorum(group) {
		return nil
	}
	p := s.leaders.join(s.ctx, group, virtual.Etcd{Cluster: s.options.Client, Name: etcd})
	select {
	case <-p.answered:
		return nil
	case <-time.After(time.Until(p.deadline)):
		return rpctypes.ErrGRPCNoLeader
	case <-ctx.Done():
		return status.FromContextError(ctx.Err()).Err()
	}
}

// leaderProbe is a read that shows whether a group has a leader.
type leaderProbe struct {
	deadline time.Time
	answered chan struct{}
}

// leaderProbes holds the probes in progress, at most one for each group.
type leaderProbes struct{ byGroup sync.Map }

// join returns the probe of a group. If there is none, it starts one that reads e and ends with ctx at the latest.
func (probes *leaderProbes) join(ctx context.Context, group raft.GroupID, e virtual.Etcd) *leaderProbe {
	p := &leaderProbe{deadline: time.Now().Add(leaderWait), answered: make(chan struct{})}
	if runningProbe, found := probes.byGroup.LoadOrStore(group, p); found {
		return runningProbe.(*leaderProbe)
	}
	go func() {
		defer probes.byGroup.Delete(group)
		if _, err := e.Describe(ctx); status.Code(err) != codes.Unavailable {
			close(p.answered)
		}
	}()
	return p
}
