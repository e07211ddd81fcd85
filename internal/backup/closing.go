package backup

import (
	"context"
	"errors"
	"fmt"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// This file closes a cluster to clients before a restore, and opens it afterwards. Each group is closed under the backup's
// name, so that a retry recognizes its own work. A step is one CloseRequest to a group, such as CHECK or OPEN_SOON.

// CheckRestorable returns an error if the named backup cannot be restored because the cluster has other keys. If an
// earlier attempt had written everything and was interrupted while opening the cluster, CheckRestorable finishes
// opening it and returns true.
func CheckRestorable(ctx context.Context, name string, cluster Cluster) (restored bool, err error) {
	l, m, err := NewCloser(ctx, name, cluster)
	if err != nil {
		return false, err
	}
	return l.check(ctx, m)
}

func (l *Loader) check(ctx context.Context, m *shardmap.Map) (restored bool, err error) {
	restored, err = l.StepAll(ctx, m, flotillav1.CloseRequest_CHECK)
	switch {
	case restored:
		return true, wrapClosedError(l.openAll(ctx, m), l.closedFor)
	case errors.Is(err, ErrRefused):
		// An earlier attempt may have closed some groups, while clients wrote to the others.
		return false, l.reopenAndRefuse(ctx, m, err)
	}
	return false, err
}

// reopenAndRefuse reopens the groups that have no keys, and returns the error for a cluster that is not empty.
func (l *Loader) reopenAndRefuse(ctx context.Context, m *shardmap.Map, cause error) error {
	_, _ = l.StepAll(context.WithoutCancel(ctx), m, flotillav1.CloseRequest_OPEN_EMPTY)
	return notEmptyError(cause)
}

func notEmptyError(cause error) error {
	return fmt.Errorf("a backup can only be restored into a cluster without keys: %w. To restore only the missing keys, add --keep-existing", cause)
}

// CheckEmpty returns the error with which CheckRestorable would refuse a backup, and changes nothing.
func CheckEmpty(ctx context.Context, name string, cluster Cluster) error {
	l, m, err := NewCloser(ctx, name, cluster)
	if err != nil {
		return err
	}
	restored, err := l.StepAll(ctx, m, flotillav1.CloseRequest_CHECK)
	switch {
	case restored:
		return fmt.Errorf("an earlier attempt has written all keys of backup %s: run the restore again to let the cluster serve them", name)
	case errors.Is(err, ErrRefused):
		return notEmptyError(err)
	}
	return err
}

// CloseForRestore closes a cluster to all clients until a backup is restored. It refuses in the same cases as
// CheckRestorable, and then closes nothing. The result restored also means the same as there.
func CloseForRestore(ctx context.Context, name string, cluster Cluster) (restored bool, err error) {
	l, m, err := NewCloser(ctx, name, cluster)
	if err != nil {
		return false, err
	}
	restored, err = l.check(ctx, m)
	if restored || err != nil {
		return restored, err
	}
	_, err = l.StepAll(ctx, m, flotillav1.CloseRequest_CLOSE)
	if errors.Is(err, ErrRefused) {
		return false, l.reopenAndRefuse(ctx, m, err)
	}
	return false, wrapClosedError(err, name)
}

// NewCloser returns a loader that only closes and opens groups under the given name, and the current shard map.
func NewCloser(ctx context.Context, name string, cluster Cluster) (*Loader, *shardmap.Map, error) {
	cluster = ShareMaps(ctx, cluster)
	m, err := cluster.Map(ctx)
	if err != nil {
		return nil, nil, err
	}
	return CloserOf(name, cluster, m), m, nil
}

// CloserOf is NewCloser for a caller that has a map.
func CloserOf(name string, cluster Cluster, m *shardmap.Map) *Loader {
	return &Loader{cluster: cluster, m: m, clusterID: m.ClusterID, closedFor: name, groups: make(map[raft.GroupID]*replicas)}
}

// closedError is the error of a restore that leaves the cluster closed.
type closedError struct {
	error
	backup string
}

func (e closedError) Error() string {
	return fmt.Sprintf("%v; the cluster stays closed until backup %s is restored, or flotilla backup abandon %q has run", e.error, e.backup, e.backup)
}

// Unwrap returns the cause.
func (e closedError) Unwrap() error { return e.error }

// wrapClosedError wraps err in a closedError, unless it is nil or already wrapped.
func wrapClosedError(err error, name string) error {
	if err == nil || errors.As(err, new(closedError)) {
		return err
	}
	return closedError{err, name}
}

// IfInterrupted adds to an error in which state the cluster is left, if ctx has ended.
func IfInterrupted(ctx context.Context, err error, state string) error {
	if err == nil || ctx.Err() == nil {
		return err
	}
	return fmt.Errorf("%w; %s", err, state)
}

// openAll opens all groups after a restore. Clients may change keys as soon as a group opens. So all groups first
// record that the restore is complete, which keeps a retry from starting over.
func (l *Loader) openAll(ctx context.Context, m *shardmap.Map) error {
	_, err := l.StepAll(ctx, m, flotillav1.CloseRequest_OPEN_SOON)
	if err == nil {
		_, err = l.StepAll(ctx, m, flotillav1.CloseRequest_OPEN_RESTORED)
	}
	return err
}

// StepAll sends a step to all data groups, one after another. It continues after a refusal, unless the step is CLOSE.
// restored is true if any group reports that the restore is complete.
func (l *Loader) StepAll(ctx context.Context, m *shardmap.Map, step flotillav1.CloseRequest_Step) (restored bool, firstErr error) {
	for _, g := range m.Groups {
		if g.ID == raft.ConfigGroup {
			continue
		}
		q := &flotillav1.CloseRequest{Step: step, Reason: l.Reason, Until: l.clockLimit}
		if step == flotillav1.CloseRequest_OPEN_SOON && l.Reason == flotillav1.Closure_FOLLOW {
			q.Round = l.tokens.last.Load()
		}
		response, err := l.Step(ctx, g.ID, q)
		restored = restored || response.GetRestored()
		if err != nil && (step == flotillav1.CloseRequest_CLOSE || !errors.Is(err, ErrRefused)) {
			return restored, err
		}
		if firstErr == nil {
			firstErr = err
		}
	}
	return restored, firstErr
}

// Step sends a step to one group. A group that has been removed had no shards, and needs no step.
func (l *Loader) Step(ctx context.Context, id raft.GroupID,
	q *flotillav1.CloseRequest) (response *flotillav1.LoadResponse, err error) {
	q.ClusterId = l.clusterID
	q.Group = uint64(id)
	q.Backup = l.closedFor
	err = l.replicasOf(id).tryEach(ctx, func(leader flotillav1.BackupClient) error {
		ctx, cancel := context.WithTimeout(ctx, CallTimeout)
		defer cancel()
		response, err = leader.Close(ctx, q)
		return ResponseError(response, err)
	})
	if errors.Is(err, errGroupGone) {
		return nil, nil
	}
	isFreezeStep := q.GetReason() == flotillav1.Closure_FREEZE && q.GetStep() != flotillav1.CloseRequest_THAW
	if isFreezeStep && errors.Is(err, ErrRefused) && response.GetClosure().GetReason() == flotillav1.Closure_FREEZE {
		// The group is already frozen, and keeps the name of that freeze.
		return response, nil
	}
	switch token := response.GetClosure().GetRound(); {
	case q.GetStep() != flotillav1.CloseRequest_CLOSE:
		// Adopt the group's token only when closing. Doing so later would let a fenced-off process continue.
	case l.Reason == flotillav1.Closure_FOLLOW:
		l.tokens.adoptGrant(token)
	default:
		l.tokens.raiseTo(token + tokensApart)
	}
	return response, err
}

// Abandon cancels an interrupted restore: it deletes the restored keys and reopens the cluster. If the restore had
// written everything, some groups may already be serving. In that case Abandon deletes nothing, opens the remaining
// groups, and returns an error.
func Abandon(ctx context.Context, name string, cluster Cluster) error {
	l, m, err := NewCloser(ctx, name, cluster)
	if err != nil {
		return err
	}
	if found, err := l.abandonImport(ctx, m); found || err != nil {
		return err
	}
	const halfDone = "the cluster may still be closed, and may have lost keys: run the command again"
	restored, err := l.decideAbandon(ctx, m)
	switch {
	case restored:
		if err := l.openAll(ctx, m); err != nil {
			return IfInterrupted(ctx, err, "nothing was deleted, but the cluster may still be closed: run the command again")
		}
		return fmt.Errorf("nothing was deleted: backup %s is completely restored, and the cluster serves it", name)
	case err != nil && !errors.Is(err, ErrRefused):
		return IfInterrupted(ctx, err, halfDone)
	}
	if _, err := l.StepAll(ctx, m, flotillav1.CloseRequest_OPEN_CLEARED); err != nil {
		return IfInterrupted(ctx, err, halfDone)
	}
	if err != nil {
		return fmt.Errorf("the cluster serves, but it still has keys: %w", err)
	}
	return nil
}
