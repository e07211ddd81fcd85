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

// FirstClosure returns the closure of the first closed group, or nil if all groups are open. It changes nothing.
func FirstClosure(ctx context.Context, cluster Cluster) (*flotillav1.Closure, error) {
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

// closureOf returns the closure of a group, or nil if it is open. l.closureName must be empty. The group then refuses
// the CHECK step, but the refusal includes its closure. That is up to date, because the step passes through the log.
func (l *loader) closureOf(ctx context.Context, id raft.GroupID) (*flotillav1.Closure, error) {
	response, err := l.step(ctx, id, &flotillav1.CloseRequest{Step: flotillav1.CloseRequest_CHECK})
	if err != nil && response.GetCode() != flotillav1.Code_INVALID {
		return nil, err
	}
	return response.GetClosure(), nil
}

// closuresOf returns the closures of all closed groups, and the map that it has used.
func closuresOf(ctx context.Context, cluster Cluster) (map[raft.GroupID]*flotillav1.Closure, *shardmap.Map, error) {
	l, m, err := newCloser(ctx, "", cluster)
	if err != nil {
		return nil, nil, err
	}
	// mu guards closures.
	var mu sync.Mutex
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

// eachDataGroup calls the function do for many groups at once, and returns the first error. A failure does not stop the
// other calls.
func eachDataGroup(m *shardmap.Map, do func(raft.GroupID) error) error {
	var calls errgroup.Group
	calls.SetLimit(groupCallsAtOnce)
	for _, g := range m.Groups {
		if g.ID != raft.ConfigGroup {
			calls.Go(func() error { return do(g.ID) })
		}
	}
	return calls.Wait()
}

// standbyState combines the closures of a standby's groups. The fields source, cut, rewriting and finishing are
// set only from feature level 5 on.
type standbyState struct {
	// primary is the cluster that the standby follows, or "" if it is not a standby.
	primary string
	// hasFullCopy is true if the standby has received a complete copy, and no group has been opened since.
	hasFullCopy bool

	// source is the location that the follower reads.
	source string
	// cut is the cut of the latest record that the standby has received in full. reachedTime is the primary's time
	// that the follower has reached, and reportedAt is when the follower last reported. All are in Unix milliseconds.
	cut, reachedTime, reportedAt int64
	// rewriting is true while the follower rewrites shards. finishing is true once a take-over has asked the follower
	// to finish without the archive.
	rewriting, finishing bool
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
			s.reachedTime = max(s.reachedTime, c.GetReached())
			s.reportedAt = max(s.reportedAt, c.GetReported())
			s.rewriting = s.rewriting || c.GetRewriting()
			s.finishing = s.finishing || c.GetFinishing()
		}
	}
	s.hasFullCopy = s.primary != ""
	for _, a := range m.Shards {
		s.hasFullCopy = s.hasFullCopy && closures[a.Group].GetUntil() > clockAtStart
	}
	return s, m.ClusterID, nil
}

// time returns the time (unix ms) up to which the standby has the primary's writes.
func (s standbyState) time() int64 { return min(cmp.Or(s.cut, s.reachedTime), s.reachedTime) }

// describeTimeout is how long describe waits for a node. All nodes have nearly the same information, so a slow one can
// be skipped.
const describeTimeout = 2 * time.Second

// describe asks all nodes about the cluster's closure. It returns an error only if no node responds. Nodes up to
// release 0.4.0 do not implement the call: they count as responding, but add nothing to the result.
func describe(ctx context.Context, cluster Cluster, m *shardmap.Map) (responses []*flotillav1.DescribeClosureResponse, err error) {
	var (
		calls errgroup.Group
		// mu guards responses and answered.
		mu       sync.Mutex
		answered bool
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
			mu.Lock()
			defer mu.Unlock()
			answered = answered || err == nil || status.Code(err) == codes.Unimplemented
			if err != nil {
				return fmt.Errorf("node %s: %w", n.Name, plainError(err))
			}
			responses = append(responses, r)
			return nil
		})
	}
	if err := calls.Wait(); !answered {
		return nil, err
	}
	return responses, nil
}
