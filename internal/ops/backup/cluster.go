package backup

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/tick"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// Timeouts and retries of calls to nodes.
const (
	callTimeout = 5 * time.Second
	retryPause  = 100 * time.Millisecond
	// goneAfter is how long to wait for silent replicas when the others have compacted the required log.
	goneAfter = 30 * time.Second
	// groupTimeout is how long to retry a group that does not respond.
	groupTimeout = 2 * time.Minute
	// longCalls is how many long-running calls may fail and restart groupTimeout. Nodes may restart during a long copy.
	longCalls = 5
)

// Cluster finds the nodes of a cluster.
type Cluster interface {
	// Map returns a shard map that is not older than the call.
	Map(context.Context) (*shardmap.Map, error)
	// Conn connects to a node. The connection is shared.
	Conn(addr string) (grpc.ClientConnInterface, error)
}

// replicas sends requests to a group, trying its replicas in turn.
type replicas struct {
	cluster Cluster
	id      raft.GroupID
	// waits is set for an archive, which retries forever. If it is nil, groupTimeout applies.
	waits *waiting

	// mu guards the fields below.
	mu      sync.Mutex
	current *shardmap.Map
	// last is the node that most recently responded.
	last raft.NodeID
}

var errGroupGone = errors.New("the group has been removed")

// nodes returns the nodes of the group, starting with the one that most recently responded.
func (r *replicas) nodes(ctx context.Context, refresh bool) (nodes []shardmap.Node, err error) {
	if err := r.loadMap(ctx, refresh); err != nil {
		return nil, err
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	g, there := r.current.Group(r.id)
	if !there {
		return nil, errGroupGone
	}
	for _, id := range g.LikelyLeaders(r.last) {
		isMember := slices.ContainsFunc(g.Members, func(m shardmap.Member) bool { return m.Node == id })
		if n, known := r.current.Node(id); known && isMember {
			nodes = append(nodes, n)
		}
	}
	return nodes, nil
}

// loadMap gets a map if there is none yet, or if refresh is set. It does not hold the lock meanwhile, so that other
// callers can continue or cancel.
func (r *replicas) loadMap(ctx context.Context, refresh bool) error {
	r.mu.Lock()
	before := r.current
	r.mu.Unlock()
	if before != nil && !refresh {
		return nil
	}
	m, err := r.cluster.Map(ctx)
	r.mu.Lock()
	defer r.mu.Unlock()
	if err == nil && r.current == before {
		r.current = m
	}
	if r.current != nil {
		// Keep using the old map until the config group is back.
		return nil
	}
	return err
}

func (r *replicas) answered(node raft.NodeID) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.last = node
}

// ask calls do for each replica in turn, until one call succeeds. It stops at an error that another replica would
// return too. It also gives up after groupTimeout, unless r.waits is set.
func (r *replicas) ask(ctx context.Context, do func(flotillav1.BackupClient) error) error {
	last := errors.New("it has no replicas")
	long := 0
	// unreadySince is when all nodes became unready. goneSince is when a node first reported the log as compacted.
	var unreadySince, goneSince time.Time
	defer r.waits.over(r)
	for began, refresh := time.Now(), false; r.waits != nil || time.Since(began) < groupTimeout; refresh = true {
		if time.Since(began) > waitsAfter {
			r.waits.note(r, fmt.Errorf("group %d does not answer: %w", r.id, last))
		}
		if err := ctx.Err(); err != nil {
			return err
		}
		nodes, err := r.nodes(ctx, refresh)
		if err != nil {
			return err
		}
		gone, unready := 0, 0
		for _, n := range nodes {
			asked := time.Now()
			conn, err := r.cluster.Conn(n.Addr)
			if err == nil {
				err = do(flotillav1.NewBackupClient(conn))
			}
			if err == nil {
				r.answered(n.ID)
				return nil
			}
			if errors.As(err, new(repositoryError)) {
				return err
			}
			last = fmt.Errorf("node %s: %w", n.Name, plainError(err))
			if isFinal(err) {
				return finalError{last}
			}
			if ctx.Err() != nil {
				return last
			}
			if time.Since(asked) > 2*callTimeout && long < longCalls {
				// The call ran long enough to have made progress.
				began = time.Now()
				long++
			}
			if errors.Is(err, errLogGone) {
				gone++
			}
			if status.Code(err) == codes.FailedPrecondition {
				unready++
			}
		}
		if gone > 0 && goneSince.IsZero() {
			goneSince = time.Now()
		}
		// Give silent replicas some time. One that is restarting may still have the log.
		if gone > 0 && (gone == len(nodes) || time.Since(goneSince) > goneAfter) {
			return errLogGone
		}
		if unready == 0 || unready < len(nodes) {
			unreadySince = time.Time{}
		} else if unreadySince.IsZero() {
			unreadySince = time.Now()
		} else if time.Since(unreadySince) > callTimeout {
			// This has lasted too long for nodes that are merely starting.
			return last
		}
		if err := tick.Sleep(ctx, retryPause); err != nil {
			return err
		}
	}
	return fmt.Errorf("group %d has not answered for %v: %w", r.id, groupTimeout, last)
}

// isFinal reports whether every replica would return the same error.
func isFinal(err error) bool {
	switch status.Code(err) {
	case codes.InvalidArgument, codes.Unimplemented, codes.PermissionDenied, codes.Unauthenticated:
		return true
	}
	return errors.Is(err, errRefused)
}

// finalError marks an error that retrying cannot fix.
type finalError struct{ error }

// Unwrap returns the cause.
func (e finalError) Unwrap() error { return e.error }

// repositoryError marks an error of the repository, so that ask does not try another node.
type repositoryError struct{ error }

// Unwrap returns the cause.
func (e repositoryError) Unwrap() error { return e.error }

// errLogGone means that no replica has the next entries of the log any more.
var errLogGone = errors.New("the log has been compacted")

// plainError strips the gRPC status prefix from an error.
func plainError(err error) error {
	if status.Code(err) == codes.Unimplemented {
		return errors.New("its release does not know backups: upgrade it first")
	}
	if s, is := status.FromError(err); is && s.Code() != codes.Unknown {
		return errors.New(s.Message())
	}
	return err
}
