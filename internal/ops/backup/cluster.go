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

// Times of calls to nodes.
const (
	callTimeout  = 5 * time.Second
	retryPause   = 100 * time.Millisecond
	goneAfter    = 30 * time.Second // until a log is given up that some replicas lack while others are silent
	groupTimeout = 2 * time.Minute  // for a group that does not answer
	longCalls    = 5                // that may fail before groupTimeout ends: nodes may restart during a long copy
)

// Cluster finds the nodes of a cluster.
type Cluster interface {
	// Map returns a shard map that is not older than the call.
	Map(context.Context) (*shardmap.Map, error)
	// Conn connects to a node. The connection is shared.
	Conn(addr string) (grpc.ClientConnInterface, error)
}

// replicas asks the replicas of a group, one after another.
type replicas struct {
	cluster Cluster
	id      raft.GroupID
	waits   *waiting // of an archive, which never gives up; nil: see groupTimeout

	mu      sync.Mutex // guards what follows
	current *shardmap.Map
	last    raft.NodeID // answered last
}

var errGroupGone = errors.New("the group has been removed")

// nodes are the nodes of the group, the one that answered last first.
func (r *replicas) nodes(ctx context.Context, anew bool) (nodes []shardmap.Node, err error) {
	if err := r.loadMap(ctx, anew); err != nil {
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

// loadMap gets a map if there is none yet, or if anew is set. It does not hold the lock meanwhile, so that other
// callers can go on or give up.
func (r *replicas) loadMap(ctx context.Context, anew bool) error {
	r.mu.Lock()
	before := r.current
	r.mu.Unlock()
	if before != nil && !anew {
		return nil
	}
	m, err := r.cluster.Map(ctx)
	r.mu.Lock()
	defer r.mu.Unlock()
	if err == nil && r.current == before {
		r.current = m
	}
	if r.current != nil { // An old map may do until the config group is back.
		return nil
	}
	return err
}

func (r *replicas) answered(node raft.NodeID) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.last = node
}

// ask calls do with the service of each replica until one returns nil. It gives up if none does so for long, unless it asks for an archive, or if
// another replica cannot do better.
func (r *replicas) ask(ctx context.Context, do func(flotillav1.BackupClient) error) error {
	last := errors.New("it has no replicas")
	long := 0
	var unreadySince, goneSince time.Time // all nodes, some nodes
	defer r.waits.over(r)
	for began, anew := time.Now(), false; r.waits != nil || time.Since(began) < groupTimeout; anew = true {
		if time.Since(began) > waitsAfter {
			r.waits.note(r, fmt.Errorf("group %d does not answer: %w", r.id, last))
		}
		if err := ctx.Err(); err != nil {
			return err
		}
		nodes, err := r.nodes(ctx, anew)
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
			if errors.As(err, new(ownError)) {
				return err
			}
			last = fmt.Errorf("node %s: %w", n.Name, plain(err))
			if final(err) {
				return finalError{last}
			}
			if ctx.Err() != nil {
				return last
			}
			if time.Since(asked) > 2*callTimeout && long < longCalls { // it has done something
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
		if gone > 0 && (gone == len(nodes) || time.Since(goneSince) > goneAfter) { // another one may have it, and be starting
			return errLogGone
		}
		if unready == 0 || unready < len(nodes) {
			unreadySince = time.Time{}
		} else if unreadySince.IsZero() {
			unreadySince = time.Now()
		} else if time.Since(unreadySince) > callTimeout { // a node that starts is not ready either
			return last
		}
		if err := tick.Sleep(ctx, retryPause); err != nil {
			return err
		}
	}
	return fmt.Errorf("group %d has not answered for %v: %w", r.id, groupTimeout, last)
}

// final reports whether no other replica can do better.
func final(err error) bool {
	switch status.Code(err) {
	case codes.InvalidArgument, codes.Unimplemented, codes.PermissionDenied, codes.Unauthenticated:
		return true
	}
	return errors.Is(err, errRefused)
}

// finalError is an error of which final has said so.
type finalError struct{ error }

// Unwrap returns the cause.
func (e finalError) Unwrap() error { return e.error }

// ownError is an error of the repository. No node is to blame.
type ownError struct{ error }

// Unwrap returns the cause.
func (e ownError) Unwrap() error { return e.error }

// errLogGone means that no replica has the next entries of the log any more.
var errLogGone = errors.New("the log has been compacted")

// plain is an error without gRPC's words.
func plain(err error) error {
	if status.Code(err) == codes.Unimplemented {
		return errors.New("its release does not know backups: upgrade it first")
	}
	if s, is := status.FromError(err); is && s.Code() != codes.Unknown {
		return errors.New(s.Message())
	}
	return err
}
