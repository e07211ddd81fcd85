package backup

import (
	"context"
	"slices"

	"github.com/flotilla-kv/flotilla/internal/ops/backup/repository"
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
