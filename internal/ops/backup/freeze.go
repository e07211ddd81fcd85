package backup

import (
	"context"
	"errors"
	"fmt"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/protocol"
	"github.com/flotilla-kv/flotilla/internal/ops/backup/repository"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// Freeze makes a cluster refuse all clients. The cluster keeps its keys, and its archive continues. It is safe to
// repeat.
func Freeze(ctx context.Context, cluster Cluster) error {
	l, m, err := newCloser(ctx, protocol.Frozen, cluster)
	if err == nil {
		err = checkLevel4(m)
	}
	if err != nil {
		return err
	}
	l.reason = flotillav1.Closure_FREEZE
	if _, err := l.stepAll(ctx, m, flotillav1.CloseRequest_CHECK); err != nil {
		return err
	}
	if _, err := l.closeAll(ctx, m); err != nil {
		return fmt.Errorf("%w; some groups may be frozen: run flotilla freeze again, or with --undo", err)
	}
	return nil
}

// freezeAs freezes all groups under a name, or renames their freeze; the name says why the cluster is frozen (see
// protocol.Frozen). A group without a leader does not delay the others, and the config group need not answer.
func freezeAs(ctx context.Context, cluster Cluster, m *shardmap.Map, name string) error {
	if err := checkLevel4(m); err != nil {
		return finalError{err}
	}
	l := closerOf(name, shareMaps(ctx, cluster), m)
	return eachDataGroup(m, func(id raft.GroupID) error {
		ctx, cancel := context.WithTimeout(ctx, 3*callTimeout)
		defer cancel()
		_, err := l.step(ctx, id, &flotillav1.CloseRequest{Step: flotillav1.CloseRequest_CLOSE, Reason: flotillav1.Closure_FREEZE})
		return err
	})
}

// replacedError means that a standby has taken over from a cluster. It matches ErrOtherCluster.
type replacedError struct{ successor string }

func (replacedError) Error() string { return "a standby has taken over from this cluster" }

// Unwrap returns ErrOtherCluster.
func (replacedError) Unwrap() error { return ErrOtherCluster }

// lastMention returns the latest ownership of a location that names a cluster, as its owner or as the one that was
// replaced. The location may have changed hands again since. The result is the zero value if no ownership names the
// cluster.
func lastMention(ctx context.Context, repo *repository.Repository, cluster string) (repository.Ownership, error) {
	ctx, cancel := context.WithTimeout(ctx, locationTimeout)
	defer cancel()
	return repo.FindOwnership(ctx, func(o repository.Ownership) bool { return o.ID == cluster || o.Replaces == cluster })
}

// checkNotReplaced returns a replacedError if a location shows that a standby has taken over from a cluster.
func checkNotReplaced(ctx context.Context, repo *repository.Repository, cluster string) error {
	o, err := lastMention(ctx, repo, cluster)
	if err == nil && o.Replaces == cluster {
		return replacedError{o.ID}
	}
	return err
}

// IsReplaced reports whether a location is known to show that a standby has taken over from a cluster.
func IsReplaced(ctx context.Context, repo *repository.Repository, cluster string) bool {
	return cluster != "" && errors.As(checkNotReplaced(ctx, repo, cluster), new(replacedError))
}

// retire freezes a cluster that has been replaced, so that only its successor takes writes. m may be out of date.
func retire(ctx context.Context, cluster Cluster, m *shardmap.Map, successor string) error {
	freezeErr := freezeAs(ctx, cluster, m, protocol.ReplacedBy+successor)
	if IsPermanent(freezeErr) {
		return freezeErr
	}
	m, err := cluster.Map(ctx)
	if err != nil {
		return errors.Join(freezeErr, err)
	}
	return freezeAs(ctx, cluster, m, protocol.ReplacedBy+successor)
}

// afterRetiring adds the result of retire to the error.
func (e replacedError) afterRetiring(failure error) error {
	if failure != nil {
		return fmt.Errorf("%w. This cluster could not be frozen, so run flotilla freeze or switch it off: %w", e, failure)
	}
	return fmt.Errorf("%w, which is frozen now. Its successor is cluster %s", e, e.successor)
}
