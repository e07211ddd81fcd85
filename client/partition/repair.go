package partition

import (
	"context"
	"errors"

	"github.com/flotilla-kv/flotilla/internal/partitions/store"
)

// repairedView returns the current table. If its entries conflict, it first deletes those of the workers that have ended. If
// that fails or does not help, the view has the conflict as its error.
func (w *core) repairedView(ctx context.Context) *view {
	for {
		v := w.directory.view()
		conflict, ok := errors.AsType[*store.ConflictError](v.err)
		if !ok {
			return v
		}
		write, keys, err := conflict.Repair(ctx, w.client)
		if err != nil || len(keys) == 0 {
			return v
		}
		result, err := w.client.Txn().If(write.Conditions...).Then(write.Ops...).Commit(ctx)
		if err != nil || result.Err() != nil {
			return v
		}
		if result.Succeeded {
			w.options.Logger.Warn("the set's table had conflicting entries; deleted those of workers that have ended", "keys", keys)
		}
		// If the conditions have failed, another worker has changed the table.
		await(ctx, v.changed)
	}
}
