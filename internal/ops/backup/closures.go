package backup

import (
	"cmp"
	"context"
	"fmt"
	"strings"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// Closed says why a cluster is closed, as the first closed group has it. It is nil if all groups are open. It changes
// nothing.
func Closed(ctx context.Context, cluster Cluster) (*flotillav1.Closure, error) {
	l, m, err := newCloser(ctx, "", cluster)
	if err != nil {
		return nil, err
	}
	for _, g := range m.Groups {
		if g.ID == raft.ConfigGroup {
			continue
		}
		if closure, err := l.closureOf(ctx, g.ID); closure != nil || err != nil {
			return closure, err
		}
	}
	return nil, nil
}

// closureOf returns why a group is closed, or nil. The loader must have no name: the group then refuses the step, but
// it responds through its log, and with its closure.
func (l *loader) closureOf(ctx context.Context, id raft.GroupID) (*flotillav1.Closure, error) {
	a, err := l.step(ctx, id, &flotillav1.CloseRequest{Step: flotillav1.CloseRequest_CHECK})
	if err != nil && a.GetCode() != flotillav1.Code_INVALID {
		return nil, err
	}
	return a.GetClosure(), nil
}

// closuresOf returns the closures of all closed groups, and the map that it has used.
func closuresOf(ctx context.Context, cluster Cluster) (map[raft.GroupID]*flotillav1.Closure, *shardmap.Map, error) {
	l, m, err := newCloser(ctx, "", cluster)
	if err != nil {
		return nil, nil, err
	}
	var mu sync.Mutex // guards closures
	closures := make(map[raft.GroupID]*flotillav1.Closure)
	err = eachDataGroup(m, func(id raft.GroupID) error {
		closure, err := l.closureOf(ctx, id)
		mu.Lock()
		defer mu.Unlock()
		if closure != nil {
			closures[id] = closure
		}
		return err
	})
	return closures, m, err
}

// eachDataGroup calls do for many groups at once, and returns the first error. A failure does not stop the other calls.
func eachDataGroup(m *shardmap.Map, do func(raft.GroupID) error) error {
	var all errgroup.Group
	all.SetLimit(marksAtOnce)
	for _, g := range m.Groups {
		if g.ID != raft.ConfigGroup {
			all.Go(func() error { return do(g.ID) })
		}
	}
	return all.Wait()
}

// standbyState is what the groups of a standby know together. Below level 5 they know nothing of source, cut,
// rewriting and finishing; see flotillav1.Closure for those.
type standbyState struct {
	// primary is the cluster that the standby follows, or "" if it is no standby.
	primary string
	// filled is true if the standby has received a complete copy, and no group has been opened since.
	filled bool

	source                 string
	cut, reached, reported int64
	rewriting, finishing   bool
}

// readStandby returns the state of a standby, and its cluster ID.
func readStandby(ctx context.Context, cluster Cluster) (s standbyState, id string, err error) {
	closures, m, err := closuresOf(ctx, cluster)
	if err != nil {
		return s, "", err
	}
	for _, c := range closures {
		if c.GetReason() == flotillav1.Closure_FOLLOW {
			s.primary = strings.TrimPrefix(c.GetName(), standbyPrefix)
			s.source = cmp.Or(s.source, c.GetSource())
			s.cut = max(s.cut, c.GetCut())
			s.reached = max(s.reached, c.GetReached())
			s.reported = max(s.reported, c.GetReported())
			s.rewriting = s.rewriting || c.GetRewriting()
			s.finishing = s.finishing || c.GetFinishing()
		}
	}
	s.filled = s.primary != ""
	for _, a := range m.Shards {
		s.filled = s.filled && closures[a.Group].GetUntil() > clockAtStart
	}
	return s, m.ClusterID, nil
}

// time returns the time (unix ms) up to which the standby has the primary's writes.
func (s standbyState) time() int64 { return min(cmp.Or(s.cut, s.reached), s.reached) }

// describeTimeout is how long describe waits for a node. All nodes know about the same, so a slow one does not matter.
const describeTimeout = 2 * time.Second

// describe returns the responses of the nodes that answer, or an error if none does. Nodes up to release 0.4.0 answer
// that they do not know the call.
func describe(ctx context.Context, cluster Cluster, m *shardmap.Map) (responses []*flotillav1.DescribeClosureResponse, err error) {
	var (
		all      errgroup.Group
		mu       sync.Mutex // guards responses and answered
		answered bool
	)
	all.SetLimit(keepAtOnce)
	for _, n := range m.Nodes {
		if n.State == shardmap.NodeRemoved {
			continue
		}
		all.Go(func() error {
			ctx, cancel := context.WithTimeout(ctx, describeTimeout)
			defer cancel()
			conn, err := cluster.Conn(n.Addr)
			if err != nil {
				return err
			}
			r, err := flotillav1.NewClosuresClient(conn).Describe(ctx, &flotillav1.DescribeClosureRequest{ClusterId: m.ClusterID})
			mu.Lock()
			defer mu.Unlock()
			answered = answered || err == nil || status.Code(err) == codes.Unimplemented
			if err != nil {
				return fmt.Errorf("node %s: %w", n.Name, plain(err))
			}
			responses = append(responses, r)
			return nil
		})
	}
	if err := all.Wait(); !answered {
		return nil, err
	}
	return responses, nil
}
