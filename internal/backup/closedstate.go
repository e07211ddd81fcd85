package backup

import (
	"context"
	"fmt"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// This file asks groups whether they are closed, which means that they refuse clients during a restore or an import, as a
// standby, or while frozen. A closed state (flotillav1.Closure) has the reason, and the name of whatever closed the group.

// FirstClosedState returns the closed state of the first closed group, or nil if all groups are open. It changes nothing.
func FirstClosedState(ctx context.Context, cluster Cluster) (*flotillav1.Closure, error) {
	l, m, err := NewCloser(ctx, "", cluster)
	if err != nil {
		return nil, err
	}
	for _, g := range m.Groups {
		if g.ID == raft.ConfigGroup {
			continue
		}
		if closedState, err := l.closedStateOf(ctx, g.ID); closedState != nil || err != nil {
			return closedState, err
		}
	}
	return nil, nil
}

// closedStateOf returns the closed state of a group, or nil if it is open. l.closedFor must be empty. The group then refuses
// the CHECK step, but the refusal includes its closed state. That is up to date, because the step passes through the log.
func (l *Loader) closedStateOf(ctx context.Context, id raft.GroupID) (*flotillav1.Closure, error) {
	response, err := l.Step(ctx, id, &flotillav1.CloseRequest{Step: flotillav1.CloseRequest_CHECK})
	if err != nil && response.GetCode() != flotillav1.Code_INVALID {
		return nil, err
	}
	return response.GetClosure(), nil
}

// ClosedStates returns the closed states of all closed groups, and the map that it has used.
func ClosedStates(ctx context.Context, cluster Cluster) (map[raft.GroupID]*flotillav1.Closure, *shardmap.Map, error) {
	l, m, err := NewCloser(ctx, "", cluster)
	if err != nil {
		return nil, nil, err
	}
	// mu guards closedStates.
	var mu sync.Mutex
	closedStates := make(map[raft.GroupID]*flotillav1.Closure)
	err = EachDataGroup(m, func(id raft.GroupID) error {
		closedState, err := l.closedStateOf(ctx, id)
		mu.Lock()
		defer mu.Unlock()
		if closedState != nil {
			closedStates[id] = closedState
		}
		return err
	})
	return closedStates, m, err
}

// EachDataGroup calls the function do for many groups at once, and returns the first error. A failure does not stop the
// other calls.
func EachDataGroup(m *shardmap.Map, do func(raft.GroupID) error) error {
	var calls errgroup.Group
	calls.SetLimit(groupCallsAtOnce)
	for _, g := range m.Groups {
		if g.ID != raft.ConfigGroup {
			calls.Go(func() error { return do(g.ID) })
		}
	}
	return calls.Wait()
}

// describeTimeout is how long describe waits for a node. All nodes have nearly the same information, so a slow one can
// be skipped.
const describeTimeout = 2 * time.Second

// Describe asks all nodes about the cluster's closed state. It returns an error only if no node responds.
func Describe(ctx context.Context, cluster Cluster, m *shardmap.Map) (responses []*flotillav1.DescribeClosureResponse, err error) {
	var (
		calls errgroup.Group
		// mu guards responses.
		mu sync.Mutex
	)
	calls.SetLimit(keepAtOnce)
	for _, n := range m.Nodes {
		if n.State == shardmap.NodeRemoved {
			continue
		}
		calls.Go(func() error {
			ctx, cancel := context.WithTimeout(ctx, describeTimeout)
			defer cancel()
			conn, err := cluster.Conn(n.Addr)
			if err != nil {
				return err
			}
			r, err := flotillav1.NewClosuresClient(conn).Describe(ctx, &flotillav1.DescribeClosureRequest{ClusterId: m.ClusterID})
			if err != nil {
				return fmt.Errorf("node %s: %w", n.Name, plainError(err))
			}
			mu.Lock()
			defer mu.Unlock()
			responses = append(responses, r)
			return nil
		})
	}
	if err := calls.Wait(); len(responses) == 0 {
		return nil, err
	}
	return responses, nil
}
