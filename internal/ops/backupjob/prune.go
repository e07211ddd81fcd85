package backupjob

import (
	"context"
	"time"

	"github.com/flotilla-kv/flotilla/internal/ops/backup"
	"github.com/flotilla-kv/flotilla/internal/ops/backup/repository"
)

// prune deletes the records and files that are not needed to restore a time within the retention period. The caller
// must hold the location's lock.
func prune(ctx context.Context, repo *repository.Repository, retention time.Duration) (deleted int, freed int64, err error) {
	deleted, err = deleteOutdated(ctx, repo, retention)
	if err != nil {
		return 0, 0, err
	}
	freed, err = repo.Sweep(ctx)
	return deleted, freed, err
}

// deleteOutdated is like prune, but deletes only the records and leaves their files. It does not need the lock.
func deleteOutdated(ctx context.Context, repo *repository.Repository, retention time.Duration) (deleted int, err error) {
	records, err := backup.LoadRecords(ctx, repo)
	if err != nil {
		return 0, err
	}
	var names []string
	oldest := time.Now().Add(-retention).Add(-clockLead(records))
	for clusterRecords := range backup.ByCluster(records) {
		for _, r := range backup.OutdatedRecords(clusterRecords, oldest.UnixMilli()) {
			names = append(names, r.Name)
		}
	}
	return len(names), repo.Delete(ctx, names...)
}

// clockLead returns how far the clock of the machine that made the last record was ahead of the nodes' clocks.
// Records carry the nodes' time, so such a machine would otherwise delete them too early.
func clockLead(records []*backup.Record) time.Duration {
	if len(records) == 0 {
		return 0
	}
	last := records[len(records)-1]
	return max(0, last.Ended.Sub(last.Time()))
}
