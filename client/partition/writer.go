package partition

import (
	"bytes"
	"context"
	"errors"
	"time"

	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/partitions/plan"
	"github.com/flotilla-kv/flotilla/internal/partitions/store"
)

var errConflict = errors.New("the set has changed, or the lease has ended")

// writer stores a worker's report (which partitions it has opened, or failed to) and the results of its planning steps. A
// step computes the set's next table of owners from all reports. The oldest worker, the planner, runs one after each
// change; others only to join, leave or remove a dead worker, or if the planner is late. One goroutine calls the methods.
type writer struct {
	client  *client.Client
	options Options
	lease   *client.Lock
	decoder store.Decoder

	// stored is the report that the cluster has, or nil if that is unknown. storedVersion is the version of its key.
	stored        []byte
	storedVersion uint64
	// reportAt is when the worker rewrites its report even if it is unchanged. It is zero while no report is missing.
	reportAt time.Time

	// state mirrors the reports and the history while the worker is the planner. stateChanged is closed when they differ
	// from those of the last step.
	state        *feed
	stateChanged <-chan struct{}
	// stepAt is when the worker runs a step even if nothing changes, or zero.
	stepAt time.Time
}

// report writes the worker's report if it has changed. While the table is not planned, which means that some worker's
// report is missing and no partition moves, it also rewrites the report once per TTL.
func (w *writer) report(ctx context.Context, v *view, r plan.Report) error {
	switch now := time.Now(); {
	case v.Table.IsPlanned:
		w.reportAt = time.Time{}
	case !now.Before(w.reportAt):
		// The set waits for a report. It may be this one, if somebody has deleted it.
		w.stored, w.stepAt, w.reportAt = nil, time.Time{}, now.Add(w.options.TTL)
	}
	key, encoded := w.decoder.Set.ReportKey(w.options.Name), store.Encode(r)
	if bytes.Equal(encoded, w.stored) {
		return nil
	}
	w.stored = nil
	// The version keeps a write with an unknown outcome from replacing a later report.
	result, err := w.client.Txn().If(w.lease.Held(), client.VersionIs(key, w.storedVersion)).
		Then(client.PutOp(key, encoded)).Else(client.GetOp(key)).Commit(ctx)
	if err != nil {
		return err
	}
	w.storedVersion = result.Results[0].Item.Version
	if !result.Succeeded {
		return errConflict
	}
	w.stored = encoded
	// While a worker loads, only these parts of its report call for a step.
	if w.stepAt.IsZero() && v.Table.IsPlanned && (len(r.Loading) == 0 || len(r.Closed) > 0 || len(r.Failed) > 0) {
		// The planner may be frozen or dead.
		w.stepAt = time.Now().Add(w.options.TTL / 10)
	}
	return nil
}

// step runs a step if that is the worker's task, and writes the result. isIdle is true if there was nothing to write.
func (w *writer) step(ctx context.Context, v *view, self plan.Self) (isIdle bool, err error) {
	set, token := w.decoder.Set, w.lease.Token()
	_, isListed := v.Table.Find(token)
	isPlanner, isDue := v.Table.IsPlanner(token), !w.stepAt.IsZero() && !time.Now().Before(w.stepAt)
	if !isPlanner {
		w.close()
	}
	if isDue && (!v.Table.IsPlanned || v.Version > w.storedVersion) {
		// Another worker has run a step since the report.
		w.stepAt, isDue = time.Time{}, false
	}
	if !isPlanner && isListed && !isDue && !plan.NeedsStep(v.Table, self) {
		return true, nil
	}
	state, err := w.readState(ctx, isPlanner)
	if err != nil {
		return false, err
	}
	result := plan.Step(set.StateOf(v.TableKeys, state), self, nowMillis())
	write := set.StepWrite(v.TableKeys, state, result)
	if !isListed {
		// An entry without its report would stop all planning.
		write.Ops = append(write.Ops, client.PutOp(set.ReportKey(w.options.Name), store.Encode(self.Report)))
		w.stored = nil
	}
	if isIdle, err = w.commit(ctx, v, result.Table, write); err != nil {
		return false, err
	}
	w.stepAt = time.Time{}
	if isPlanner && result.Wake != 0 {
		w.stepAt = time.Now().Add((result.Wake - nowMillis()).Duration())
	}
	if isPlanner && !isIdle {
		await(ctx, w.stateChanged)
	}
	return isIdle, nil
}

func (w *writer) readState(ctx context.Context, isPlanner bool) (_ store.StateKeys, err error) {
	if !isPlanner {
		items, err := store.Read(ctx, w.client, w.decoder.Set.StatePrefix())
		return w.decoder.State(items), err
	}
	if w.state == nil {
		if w.state, err = startFeed(ctx, w.client, w.decoder.Set.StatePrefix()); err != nil {
			return store.StateKeys{}, err
		}
	}
	mirror, changed, err := w.state.current()
	w.stateChanged = changed
	return w.decoder.State(mirror.Items()), err
}

// commit sends a write. If that has replaced the table by next, it waits for a newer view than v.
func (w *writer) commit(ctx context.Context, v *view, next plan.Table, write store.Write) (isIdle bool, err error) {
	if len(write.Ops) == 0 {
		return true, nil
	}
	result, err := w.client.Txn().If(append(write.Conditions, w.lease.Held())...).Then(write.Ops...).Commit(ctx)
	switch {
	case err != nil:
		return false, err
	case !result.Succeeded:
		return false, errConflict
	}
	if last := result.Results[len(result.Results)-1].Item; last.Key == w.decoder.Set.ReportKey(w.options.Name) {
		w.storedVersion = last.Version
	}
	if !next.Equal(v.Table) {
		await(ctx, v.changed)
	}
	return false, nil
}

// nextWrite returns what calls for the next step or report, apart from a change of the table or the worker. Each may be zero.
func (w *writer) nextWrite() (stateChanged <-chan struct{}, stepAt, reportAt time.Time) {
	return w.stateChanged, w.stepAt, w.reportAt
}

// close ends the planner's mirror, if there is one.
func (w *writer) close() {
	if w.state != nil {
		w.state.close()
		w.state, w.stateChanged = nil, nil
	}
}

func await(ctx context.Context, c <-chan struct{}) {
	select {
	case <-c:
	case <-ctx.Done():
	}
}
