package backup

import (
	"context"
	"errors"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// A restore keeps the cluster closed to clients until it is either completed (the step OPEN_SOON), or abandoned, which
// deletes its keys. Both commands send their step, a CloseRequest, to the Raft group of shard 0 first. That group decides:
// it accepts only the one that arrives first.

// restoreToken is the only fencing token that a restore uses. If a step carries it, the group says in its response
// whether it has the complete backup.
const restoreToken = 1

// markRestored tells the groups with shards that the restore is complete. It fails if Abandon has reached the deciding
// group first.
func (l *Loader) markRestored(ctx context.Context, m *shardmap.Map) error {
	marked := make(map[raft.GroupID]bool)
	for _, assignment := range m.Shards {
		if marked[assignment.Group] {
			continue
		}
		marked[assignment.Group] = true
		response, err := l.Step(ctx, assignment.Group, &flotillav1.CloseRequest{Step: flotillav1.CloseRequest_OPEN_SOON, Round: restoreToken})
		if err != nil {
			return err
		}
		if !response.GetRestored() {
			return errors.New("the restore was abandoned, and its keys are deleted")
		}
	}
	return nil
}

// decideAbandon reports whether the restore is complete. If not, it clears the deciding group, so that the restore can
// no longer complete. The error matches ErrRefused if a group has keys that are not from this restore.
func (l *Loader) decideAbandon(ctx context.Context, m *shardmap.Map) (restored bool, err error) {
	if len(m.Shards) == 0 {
		return l.StepAll(ctx, m, flotillav1.CloseRequest_CHECK)
	}
	decider := m.Shards[0].Group
	checkResponse, err := l.Step(ctx, decider, &flotillav1.CloseRequest{Step: flotillav1.CloseRequest_CHECK})
	if err != nil && !errors.Is(err, ErrRefused) {
		return false, err
	}
	closedState := checkResponse.GetClosure()
	isDeciderClosed := closedState != nil && closedState.GetName() == l.closedFor && closedState.GetReason() == flotillav1.Closure_RESTORE
	restored, checkErr := l.StepAll(ctx, m, flotillav1.CloseRequest_CHECK)
	hasCheckFailed := checkErr != nil && !errors.Is(checkErr, ErrRefused)
	if restored || !isDeciderClosed || hasCheckFailed {
		return restored, checkErr
	}
	response, err := l.Step(ctx, decider, &flotillav1.CloseRequest{Step: flotillav1.CloseRequest_OPEN_CLEARED, Round: restoreToken})
	if err != nil {
		return response.GetRestored(), err
	}
	return response.GetRestored(), checkErr
}
