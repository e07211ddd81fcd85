package backupjob

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/flotilla-kv/flotilla/internal/backup"
	"github.com/flotilla-kv/flotilla/internal/backup/repository"
	"github.com/flotilla-kv/flotilla/internal/ops/admin"
	"github.com/flotilla-kv/flotilla/internal/ops/report"
)

// Archiver runs flotilla backup archive, a continuous backup of the Raft logs to a location (a directory or bucket). Each
// increment is saved as a record, and ends at a point in time called its cut.
type Archiver struct {
	Cluster    *admin.Client
	Nodes      backup.Cluster
	Repository *repository.Repository
	// Reopen opens a second handle on the same location, for compaction in the background.
	Reopen func(context.Context) (*repository.Repository, error)
	// Retention is the retention period. Zero means that nothing is deleted.
	Retention time.Duration
	// Out receives messages for the operator. It must be safe for concurrent use.
	Out   io.Writer
	Stage StageFunc

	// endCopyStage removes the progress of the initial copy from the terminal.
	endCopyStage func()
	// groupCount is the number of groups in the last record.
	groupCount int
	// lacksUsers is true if the last record does not know the users.
	lacksUsers bool
	compactor  *compactor
	lostShards lostShardsWatch
	// rememberedAt is when the cluster was last told of the location.
	rememberedAt time.Time
	// checkedAt is when checkRecords last succeeded.
	checkedAt time.Time
	// storedBytes is the number of bytes that had been written to the location when the last record was saved.
	storedBytes int64
	// lastSaved is the name of that record, or "" before the first.
	lastSaved string
}

// Run saves a record at each interval until ctx ends. It returns nil if it was canceled.
func (a *Archiver) Run(ctx context.Context, interval time.Duration, o backup.Options) error {
	o.Progress, a.endCopyStage = a.Stage("copied")
	defer a.endCopyStage()
	a.lostShards = lostShardsWatch{cluster: a.Cluster, out: a.Out}
	a.compactor = &compactor{out: a.Out, retention: a.Retention, open: a.Reopen}
	o.Sizes = groupSizes(ctx, a.Cluster)
	ctx, stop := context.WithCancelCause(ctx)
	defer a.compactor.wait()
	defer stop(nil)
	onWait := func(reason error, waited time.Duration) {
		if admin.IsDenied(reason) {
			stop(reason)
		} else {
			a.printWait(reason, waited)
		}
	}
	archive := backup.Archive{Cluster: a.Nodes, Repository: a.Repository, Interval: interval, Options: o, Save: a.save, AfterSave: a.afterSave, OnStall: onWait, OnFull: a.freeSpace}
	err := archive.Run(ctx)
	if cause := context.Cause(ctx); admin.IsDenied(cause) {
		return cause
	}
	if errors.Is(err, context.Canceled) && ctx.Err() != nil && !errors.Is(err, backup.ErrOtherCluster) {
		return nil // The operator stopped the command.
	}
	return err
}

// printWait prints why the archive is waiting. A nil reason means that it has resumed.
func (a *Archiver) printWait(reason error, waited time.Duration) {
	if reason == nil {
		fmt.Fprintf(a.Out, "The archive goes on after %v\n", waited.Round(time.Second))
		return
	}
	fmt.Fprintf(a.Out, "The archive waits, and goes on as soon as it can: %v\n", reason)
}

// archiveReport describes the period that the archive covers after saving r, and any gap before it. The records must
// be those of r's cluster.
func archiveReport(records []*backup.Record, r *backup.Record) string {
	// previousEnd is the time of the archive's last record before r.
	previousEnd := int64(0)
	for _, other := range records {
		if other.Archived && other.Cut < r.Cut {
			previousEnd = other.Cut
		}
	}
	// restorableEnd is before previousEnd if the last records depend on a damaged one.
	since, restorableEnd := r.Cut, previousEnd
	for _, s := range backup.Spans(records) {
		if s.From <= r.Cut && r.Cut <= s.To {
			since = s.From
		} else if s.To < r.Cut {
			restorableEnd = s.To
		}
	}
	from := backup.TimeText(since)
	switch {
	case previousEnd == 0:
		return "The archive begins at " + from
	case previousEnd < since:
		return fmt.Sprintf("The archive has nothing between %s and %s. It continues, and has any time since then", backup.TimeText(min(previousEnd, restorableEnd)), from)
	}
	return "The archive continues. It has any time since " + from
}

// save stores a record of the archive. If the record is a whole backup and shards are lost, it sets Record.LacksShards.
func (a *Archiver) save(ctx context.Context, r *backup.Record) (err error) {
	a.endCopyStage()
	if r.IsWhole() { // The record is a full backup. With --keep, it replaces the earlier backups.
		a.lostShards.check(ctx)
		r.LacksShards = a.lostShards.areLost
	}
	if a.lastSaved != "" {
		if err := a.Repository.CheckHasRecords(ctx, a.lastSaved); err != nil {
			return err
		}
	}
	if a.storedBytes, err = saveBackup(ctx, a.Repository, r, a.storedBytes); err == nil {
		a.lastSaved = r.Name
	}
	return err
}

// afterSave is called after each record. It prints the archive's coverage if that has changed, and triggers compaction.
func (a *Archiver) afterSave(ctx context.Context, r *backup.Record) error {
	if time.Since(a.lostShards.checkedAt) >= lostShardsEvery {
		a.lostShards.check(ctx)
	}
	a.remindCluster(ctx)
	if !a.lostShards.areLost {
		completeCtx, cancel := context.WithTimeout(ctx, completeTimeout)
		_ = backup.ReportSaved(completeCtx, a.Nodes, r) // Only flotilla status needs this, and the next record repeats it.
		cancel()
	}
	// Report after the first record, and whenever a group was added, was removed or had to be copied again.
	hasChanged := r.HasState() || len(r.Groups) != a.groupCount
	if hasChanged || time.Since(a.checkedAt) >= checkRecordsEvery {
		records, err := a.checkRecords(ctx, r.ClusterID)
		if err != nil {
			return err
		}
		if hasChanged {
			fmt.Fprintln(a.Out, archiveReport(records, r))
		}
	}
	if names := r.BrokenKeys(); len(names) > 0 {
		PrintBrokenKeys(a.Out, names)
		fmt.Fprintf(a.Out, "The archive continues, but %s in it and in the cluster: see flotilla status\n", report.BrokenText(len(names)))
	}
	if r.Users.Unknown && !a.lacksUsers {
		fmt.Fprintln(a.Out, "The archive continues, but", usersUnknownText)
	}
	a.lacksUsers = r.Users.Unknown
	a.groupCount = len(r.Groups)
	a.compactor.mustKeepAll.Store(a.lostShards.mustKeepAll())
	a.compactor.addRecord(ctx, r)
	return nil
}

// checkRecordsEvery is how often an archive reads all records. There may be thousands.
const checkRecordsEvery = time.Hour

// checkRecords returns the intact records of a cluster, and warns of damaged ones. It fails if the last one cannot be
// restored, so that the archive starts again from a record that can.
func (a *Archiver) checkRecords(ctx context.Context, cluster string) ([]*backup.Record, error) {
	listing, err := backup.ListRecords(ctx, a.Repository)
	if err != nil {
		return nil, err
	}
	records := backup.RecordsOf(cluster, listing.Records)
	if len(backup.Restorable(records)) < len(records) {
		return nil, errors.New("its last records depend on one that is damaged or missing")
	}
	if len(listing.Damaged) > 0 {
		fmt.Fprintln(a.Out, "The archive continues, but a record is damaged.", damageAdvice(a.Repository, listing))
	}
	a.checkedAt = time.Now()
	return records, nil
}

// remindEvery is how often an archive tells the cluster of its location. Once is not enough, because the cluster may
// reach feature level 9 later, and forgets the locations that nobody uses.
const remindEvery = time.Minute

// remindCluster tells the cluster of the location, if that is due.
func (a *Archiver) remindCluster(ctx context.Context) {
	if time.Since(a.rememberedAt) < remindEvery {
		return
	}
	a.rememberedAt = time.Now()
	if err := rememberLocation(ctx, a.Cluster, a.Repository); err != nil && ctx.Err() == nil {
		fmt.Fprintln(a.Out, "The archive continues, but", err)
	}
}

// freeSpace deletes outdated backups when the location is full. It deletes the records first, because taking the
// lock needs a little space.
func (a *Archiver) freeSpace(ctx context.Context) {
	if a.Retention == 0 || a.lostShards.mustKeepAll() {
		return
	}
	_, err := deleteOutdated(ctx, a.Repository, a.Retention)
	if err == nil {
		err = withLockIfFree(ctx, a.Repository, func() error { return pruneAndPrint(ctx, a.Out, a.Repository, a.Retention) })
	}
	if err != nil && ctx.Err() == nil {
		fmt.Fprintf(a.Out, "There is no room, and nothing could be deleted: %v\n", err)
	}
}

// completeTimeout limits the time for telling the groups that a record is saved.
const completeTimeout = 10 * time.Second
