package partition

import (
	"cmp"
	"context"
	"errors"
	"time"

	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/partitions/plan"
)

// membership is a worker's main loop for the time of one lease, the lock that proves it alive. It opens and closes
// partitions as the set's table assigns them, reports their state, and updates the table. One goroutine calls its methods.
type membership struct {
	*core
	lease     *client.Lock
	writer    *writer
	successor *successorWatch
	// complaint is the kind of trouble that was last logged, or "" if all is well.
	complaint string
}

var errLeft = errors.New("the worker has left the table")

// run keeps the worker's partitions and the table in line with each other. It returns nil when the worker has left the
// table. Otherwise the lease or ctx has ended, or the error ends the worker.
func (m *membership) run(ctx context.Context) error {
	leaseCtx, cancel := context.WithCancelCause(m.lease.Context())
	defer m.writer.close()
	defer m.successor.close()
	defer cancel(errHandedOver)
	defer context.AfterFunc(ctx, func() { cancel(errHandedOver) })()
	for failures := 0; leaseCtx.Err() == nil; {
		v := m.repairedView(leaseCtx)
		isIdle, err := m.turn(leaseCtx, v)
		switch {
		case err == errLeft:
			return nil
		case m.endsWorker(err):
			return err
		case err == nil:
			m.complaint = ""
			if isIdle {
				failures = 0
				m.awaitNews(leaseCtx, v)
			}
		case err == v.err:
			m.complain("cannot read the set's table; serving the last one", err)
			m.awaitNews(leaseCtx, v)
		default:
			if err != errConflict && leaseCtx.Err() == nil {
				m.complain("cannot change the set's table, so no partition can move", err)
			}
			pause(leaseCtx, failures, requestPauseMax)
			failures++
		}
	}
	return context.Cause(leaseCtx)
}

func (m *membership) complain(message string, err error) {
	if m.complaint != message {
		m.options.Logger.Warn(message, "error", err)
	}
	m.complaint = message
}

// turn is one pass of the loop, for the version of the table in v. It follows the table, writes the worker's status report,
// and runs a planning step, which computes the next table, if one is due. isIdle is true if nothing had to change.
func (m *membership) turn(ctx context.Context, v *view) (isIdle bool, err error) {
	if err := m.options.checkPartitions(v); err != nil {
		return false, err
	}
	self, reported := m.obey(ctx, v)
	_, isListed := v.Table.Find(m.lease.Token())
	if err = v.err; err == nil && isListed {
		err = m.writer.report(ctx, v, self.Report)
	}
	close(reported)
	switch {
	case err != nil:
		return false, err
	case self.Report.IsLeaving && !isListed:
		return false, errLeft
	}
	return m.writer.step(ctx, v, self)
}

// obey opens and closes partitions as the table says, and watches the lease of the successor, the next worker in the table,
// to detect its death. It returns the worker's own state, for the report and the planning step. The caller must close the
// channel when it has tried to write the report.
func (m *membership) obey(ctx context.Context, v *view) (self plan.Self, reported chan<- struct{}) {
	token, o := m.lease.Token(), m.options
	self = plan.Self{
		Name: o.Name, Address: o.Address, Partitions: o.Partitions, TTL: plan.MillisOf(o.TTL),
		Report: plan.Report{
			Lease: token, Process: m.process, Weight: cmp.Or(o.Weight, 1), MaxPartitions: o.MaxPartitions, Draining: m.draining.Err() != nil,
			IsLeaving: m.leaving.Err() != nil, DeadLease: m.successor.deadLease(),
		},
	}
	duties := v.Table.DutiesOf(token, self.Report.IsLeaving)
	m.holdings.keepOnly(ctx, m.lease, duties.Kept)
	m.successor.watch(ctx, v.Table.Successor(token))
	m.standing.update(v, token)
	reported = m.holdings.describe(&self.Report, duties.Orders)
	return self, reported
}

// awaitNews waits until there may be something to do.
func (m *membership) awaitNews(ctx context.Context, v *view) {
	stateChanged, stepAt, reportAt := m.writer.nextWrite()
	if v.err != nil {
		// No step can run, but a lasting denial must end the worker some time.
		stateChanged, stepAt, reportAt = nil, time.Now().Add(m.options.TTL), time.Time{}
	}
	select {
	case <-v.changed:
	case <-stateChanged:
	case <-m.holdings.news:
	case <-m.successor.news:
	case <-m.wishes:
	case <-at(stepAt, reportAt):
	case <-ctx.Done():
	}
}
