package backup

import (
	"cmp"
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
	"github.com/flotilla-kv/flotilla/internal/protocol/refusals"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// Timeouts and retries of calls to nodes.
const (
	CallTimeout = 5 * time.Second
	retryPause  = 100 * time.Millisecond
	// silentReplicaWait is how long to wait for silent replicas when the others have compacted the required log.
	silentReplicaWait = 30 * time.Second
	// groupTimeout is how long to retry a group that does not respond.
	groupTimeout = 2 * time.Minute
	// repairTimeout is how long to retry a group whose replicas are all damaged. They usually repair each other within
	// seconds, if they can.
	repairTimeout = 30 * time.Second
	// repairPause is the pause between these retries.
	repairPause = time.Second
	// longCallsMax limits how often groupTimeout starts over. It does so when a call fails after running for a long
	// time, because nodes may restart during a long copy.
	longCallsMax = 5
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
	// stalls reports stalls. It may be nil. groupTimeout applies unless it waits forever.
	stalls *StallReporter

	// mu guards the fields below.
	mu       sync.Mutex
	shardMap *shardmap.Map
	// lastResponder is the node that most recently responded.
	lastResponder raft.NodeID
}

var errGroupGone = errors.New("the group has been removed")

// nodes returns the nodes of the group, starting with the one that most recently responded.
func (r *replicas) nodes(ctx context.Context, refresh bool) (nodes []shardmap.Node, err error) {
	if err := r.loadMap(ctx, refresh); err != nil {
		return nil, err
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	g, ok := r.shardMap.Group(r.id)
	if !ok {
		return nil, errGroupGone
	}
	for _, id := range g.LikelyLeaders(r.lastResponder) {
		isMember := slices.ContainsFunc(g.Members, func(m shardmap.Member) bool { return m.Node == id })
		if n, known := r.shardMap.Node(id); known && isMember {
			nodes = append(nodes, n)
		}
	}
	return nodes, nil
}

// loadMap gets a map if there is none yet, or if refresh is set. It does not hold the lock meanwhile, so that other
// callers can continue or cancel.
func (r *replicas) loadMap(ctx context.Context, refresh bool) error {
	r.mu.Lock()
	oldMap := r.shardMap
	r.mu.Unlock()
	if oldMap != nil && !refresh {
		return nil
	}
	m, err := r.cluster.Map(ctx)
	r.mu.Lock()
	defer r.mu.Unlock()
	if err == nil && r.shardMap == oldMap {
		r.shardMap = m
	}
	if r.shardMap != nil {
		// Keep using the old map until the config group is back.
		return nil
	}
	return err
}

func (r *replicas) setLastResponder(node raft.NodeID) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.lastResponder = node
}

// tryEach is tryEachConn for calls of the Backup service.
func (r *replicas) tryEach(ctx context.Context, do func(flotillav1.BackupClient) error) error {
	return r.tryEachConn(ctx, func(conn grpc.ClientConnInterface) error { return do(flotillav1.NewBackupClient(conn)) })
}

// tryEachConn calls the function do for each replica in turn, until one call succeeds. It stops at an error that another
// replica would return too. It also gives up after groupTimeout or repairTimeout, unless r.stalls waits forever.
func (r *replicas) tryEachConn(ctx context.Context, do func(grpc.ClientConnInterface) error) error {
	lastErr := errors.New("it has no replicas")
	longCallCount := 0
	// unreadySince is when all nodes became unready. compactedSince is when a node first reported the log as compacted.
	// damagedSince is when all replicas turned out to be damaged.
	var unreadySince, compactedSince, damagedSince time.Time
	// Each call stalls by itself: the log of a group may be readable while its state is not.
	call := new(int)
	defer r.stalls.MarkResumed(call)
	for began, refresh := time.Now(), false; r.stalls.waitsForever() || time.Since(began) < groupTimeout; refresh = true {
		if time.Since(began) > StallReportAfter && damagedSince.IsZero() {
			r.stalls.MarkStalled(call, fmt.Errorf("group %d does not answer: %w", r.id, lastErr))
		}
		if err := ctx.Err(); err != nil {
			return err
		}
		nodes, err := r.nodes(ctx, refresh)
		if err != nil {
			return err
		}
		compactedCount, unreadyCount, damagedCount := 0, 0, 0
		for _, n := range nodes {
			callStart := time.Now()
			conn, err := r.cluster.Conn(n.Addr)
			if err == nil {
				err = do(conn)
			}
			if err == nil {
				r.setLastResponder(n.ID)
				return nil
			}
			if errors.As(err, new(repositoryError)) {
				return err
			}
			lastErr = fmt.Errorf("node %s: %w", n.Name, plainError(err))
			if isFinal(err) {
				return finalError{lastErr}
			}
			if ctx.Err() != nil {
				return lastErr
			}
			if time.Since(callStart) > 2*CallTimeout && longCallCount < longCallsMax {
				// The call ran long enough to have made progress.
				began = time.Now()
				longCallCount++
			}
			if errors.Is(err, errLogGone) {
				compactedCount++
			}
			if status.Code(err) == codes.FailedPrecondition {
				unreadyCount++
			}
			if refusals.Of(err) == refusals.Damaged {
				damagedCount++
			}
		}
		if compactedCount > 0 && compactedSince.IsZero() {
			compactedSince = time.Now()
		}
		// Give silent replicas some time. One that is restarting may still have the log.
		if compactedCount > 0 && (compactedCount == len(nodes) || time.Since(compactedSince) > silentReplicaWait) {
			return errLogGone
		}
		if unreadyCount == 0 || unreadyCount < len(nodes) {
			unreadySince = time.Time{}
		} else if unreadySince.IsZero() {
			unreadySince = time.Now()
		} else if time.Since(unreadySince) > CallTimeout {
			// This has lasted too long for nodes that are merely starting.
			return lastErr
		}
		if damagedCount > 0 && damagedCount == len(nodes) {
			damagedSince = cmp.Or(damagedSince, time.Now())
			err = r.awaitRepair(ctx, call, damagedSince, lastErr)
		} else {
			damagedSince = time.Time{}
			err = tick.Sleep(ctx, retryPause)
		}
		if err != nil {
			return err
		}
	}
	return fmt.Errorf("group %d has not answered for %v: %w", r.id, groupTimeout, lastErr)
}

// awaitRepair reports that a call has found all replicas damaged since some time, and pauses. It returns an error if the
// caller should give up.
func (r *replicas) awaitRepair(ctx context.Context, call any, since time.Time, cause error) error {
	reason := fmt.Errorf("all replicas of group %d are damaged: %w", r.id, cause)
	if !r.stalls.waitsForever() && time.Since(since) > repairTimeout {
		return reason
	}
	r.stalls.MarkStalled(call, reason)
	return tick.Sleep(ctx, repairPause)
}

// isFinal reports whether every replica would return the same error.
func isFinal(err error) bool {
	switch status.Code(err) {
	case codes.InvalidArgument, codes.Unimplemented, codes.PermissionDenied, codes.Unauthenticated:
		return true
	}
	return errors.Is(err, ErrRefused)
}

// finalError marks an error that retrying cannot fix.
type finalError struct{ error }

// Unwrap returns the cause.
func (e finalError) Unwrap() error { return e.error }

// Final marks an error as one that retrying cannot fix; see IsPermanent.
func Final(err error) error { return finalError{err} }

// repositoryError marks an error of the repository, so that tryEach does not try another node.
type repositoryError struct{ error }

// Unwrap returns the cause.
func (e repositoryError) Unwrap() error { return e.error }

// errLogGone means that no replica has the next entries of the log any more.
var errLogGone = errors.New("the log has been compacted")

// plainError strips the gRPC status prefix from an error.
func plainError(err error) error {
	if s, ok := status.FromError(err); ok && s.Code() != codes.Unknown {
		return refusals.Plain(err)
	}
	return err
}
