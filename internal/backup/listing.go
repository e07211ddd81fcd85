package backup

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/flotilla-kv/flotilla/internal/backup/repository"
)

// Listing has the records at a location, for commands that can do without the damaged ones.
type Listing struct {
	// Records has the readable records, sorted by cut.
	Records []*Record
	// Damaged has the names of the others. Nothing else is known about them, not even their cluster.
	Damaged []string
}

// ListRecords is like LoadRecords, but does not fail because of a damaged record.
func ListRecords(ctx context.Context, repo *repository.Repository) (l Listing, err error) {
	l.Records, err = loadAllRecords(ctx, repo, func(name string, _ error) { l.Damaged = append(l.Damaged, name) })
	return l, err
}

// DamagedAfter returns the name of a damaged record that is newer than r, or "" if there is none.
func (l Listing) DamagedAfter(r *Record) string {
	if i := slices.IndexFunc(l.Damaged, r.Precedes); i >= 0 {
		return l.Damaged[i]
	}
	return ""
}

// CheckLatest returns an error that matches repository.ErrDamaged if a cluster's latest time may need a damaged record.
func (l Listing) CheckLatest(cluster string) error {
	if len(l.Damaged) == 0 {
		return nil
	}
	records := RecordsOf(cluster, l.Records)
	if len(records) > 0 && l.DamagedAfter(records[len(records)-1]) == "" && len(Restorable(records)) == len(records) {
		return nil
	}
	newest := slices.MaxFunc(l.Damaged, func(a, b string) int { return strings.Compare(timeInName(a), timeInName(b)) })
	return fmt.Errorf("record %s is %w", newest, repository.ErrDamaged)
}

// ListForLatest is ListRecords for a caller that needs a cluster's latest time; see CheckLatest.
func ListForLatest(ctx context.Context, repo *repository.Repository, cluster string) (Listing, error) {
	l, err := ListRecords(ctx, repo)
	if err != nil {
		return l, err
	}
	return l, l.CheckLatest(cluster)
}
