package backupjob

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/flotilla-kv/flotilla/internal/backup"
	"github.com/flotilla-kv/flotilla/internal/backup/repository"
)

// prune deletes the records (metadata of backups and archive increments) and data files that are not needed to restore a
// time within the retention period. The caller must hold the repository's lock.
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
	listing, err := backup.ListRecords(ctx, repo)
	if err != nil {
		return 0, err
	}
	if len(listing.Damaged) > 0 {
		// A damaged record may be repaired from a copy, and may need any other record or file. It may also be the one that
		// knows of values that lack a page.
		return 0, fmt.Errorf("--keep deletes nothing, because it is unknown what a damaged record needs. %s", damageAdvice(repo, listing))
	}
	records := listing.Records
	var names []string
	oldest := time.Now().Add(-retention).Add(-clockLead(records))
	for clusterRecords := range backup.ByCluster(records) {
		for _, r := range backup.OutdatedRecords(clusterRecords, oldest.UnixMilli()) {
			names = append(names, r.Name)
		}
	}
	return len(names), repo.Delete(ctx, names...)
}

// damageAdvice says how to get rid of the damaged records. They must stay while the latest time may need them, because a
// restore would otherwise take an older record for the newest.
func damageAdvice(repo *repository.Repository, l backup.Listing) string {
	files := fmt.Sprintf("records/%s in %s", strings.Join(l.Damaged[:min(len(l.Damaged), namedRecordsMax)], ", records/"), repo)
	if more := len(l.Damaged) - namedRecordsMax; more > 0 {
		files += fmt.Sprintf(", and the %d other damaged records that flotilla backup list names", more)
	}
	if n := len(l.Records); n > 0 && l.CheckLatest(l.Records[n-1].ClusterID) == nil {
		return "The latest time can be restored, so you may delete " + files
	}
	return "Run flotilla backup create, and then delete " + files
}

// namedRecordsMax limits how many damaged records a message names.
const namedRecordsMax = 5

// clockLead returns how far the clock of the machine that made the last record was ahead of the nodes' clocks.
// Records carry the nodes' time, so such a machine would otherwise delete them too early.
func clockLead(records []*backup.Record) time.Duration {
	if len(records) == 0 {
		return 0
	}
	last := records[len(records)-1]
	return max(0, last.Ended.Sub(last.Time()))
}
