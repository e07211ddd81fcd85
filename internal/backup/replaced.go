package backup

import (
	"context"
	"errors"
	"fmt"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/backup/repository"
	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// A cluster that a standby has replaced must not serve again. Its archive and its backups look for a successor in the
// ownership files of the location (the backups' directory or bucket). If they find one, they freeze the cluster: it then
// refuses clients. Package internal/backup/standby has the commands that replace it.
//
// The primary holds no lease at the location, because each outage of the bucket would then stop it. The price is that
// after a forced take-over, the old primary takes writes until its archive reaches the location.

// freezeAs freezes all groups under a name, or renames their freeze; the name says why the cluster is frozen (see
// protocol.Frozen). A group without a leader does not delay the others, and the config group need not answer.
func freezeAs(ctx context.Context, cluster Cluster, m *shardmap.Map, name string) error {
	l := CloserOf(name, ShareMaps(ctx, cluster), m)
	return EachDataGroup(m, func(id raft.GroupID) error {
		ctx, cancel := context.WithTimeout(ctx, 3*CallTimeout)
		defer cancel()
		_, err := l.Step(ctx, id, &flotillav1.CloseRequest{Step: flotillav1.CloseRequest_CLOSE, Reason: flotillav1.Closure_FREEZE})
		return err
	})
}

// ReplacedError means that a standby has taken over from a cluster. It matches ErrOtherCluster.
type ReplacedError struct{ Successor string }

func (ReplacedError) Error() string { return "a standby has taken over from this cluster" }

// Unwrap returns ErrOtherCluster.
func (ReplacedError) Unwrap() error { return ErrOtherCluster }

// LastMention returns the latest ownership of a location that names a cluster, as its owner or as the one that was
// replaced. The location may have changed hands again since. The result is the zero value if no ownership names the
// cluster.
func LastMention(ctx context.Context, repo *repository.Repository, cluster string) (repository.Ownership, error) {
	ctx, cancel := context.WithTimeout(ctx, LocationTimeout)
	defer cancel()
	return repo.FindOwnership(ctx, func(o repository.Ownership) bool { return o.ID == cluster || o.Replaces == cluster })
}

// checkNotReplaced returns a ReplacedError if a location shows that a standby has taken over from a cluster.
func checkNotReplaced(ctx context.Context, repo *repository.Repository, cluster string) error {
	o, err := LastMention(ctx, repo, cluster)
	if err == nil && o.Replaces == cluster {
		return ReplacedError{o.ID}
	}
	return err
}

// IsReplaced reports whether a location is known to show that a standby has taken over from a cluster.
func IsReplaced(ctx context.Context, repo *repository.Repository, cluster string) bool {
	return cluster != "" && errors.As(checkNotReplaced(ctx, repo, cluster), new(ReplacedError))
}

// Retire freezes a cluster that has been replaced, so that only its successor takes writes. m may be out of date.
func Retire(ctx context.Context, cluster Cluster, m *shardmap.Map, successor string) error {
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
func (e ReplacedError) afterRetiring(failure error) error {
	if failure != nil {
		return fmt.Errorf("%w. This cluster could not be frozen, so run flotilla freeze or switch it off: %w", e, failure)
	}
	return fmt.Errorf("%w, which is frozen now. Its successor is cluster %s", e, e.Successor)
}

// ErrExported means that an export has finished during the current freeze.
var ErrExported = errors.New("an export of this cluster has finished, so programs may be writing to the Redis")

// SwapAttemptsMax limits how often a change of ownership is tried again after another process has changed it first.
const SwapAttemptsMax = 5

// RevokeFreeze makes the claims of all running take-overs fail, and returns the location's ID. It returns a
// ReplacedError if a take-over has already claimed the location. If an export has finished, it returns ErrExported
// unless forgetExport is set.
func RevokeFreeze(ctx context.Context, repo *repository.Repository, cluster string, forgetExport bool) (id string, err error) {
	for attempt := 1; ; attempt++ {
		current, err := LastMention(ctx, repo, cluster)
		switch {
		case err != nil:
			return "", err
		case current.Replaces == cluster:
			return "", ReplacedError{current.ID}
		case current.ID != cluster:
			return "", fmt.Errorf("%s has no archive of this cluster", repo)
		case current.ExportedTo != "" && !forgetExport:
			return "", ErrExported
		}
		next := current
		next.ExportedTo = ""
		err = repo.SwapOwnership(ctx, current, next)
		if !errors.Is(err, repository.ErrInUse) || attempt == SwapAttemptsMax {
			return current.RepositoryID, err
		}
	}
}
