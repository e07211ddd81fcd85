package backup

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"time"

	"github.com/flotilla-kv/flotilla/internal/ops/backup/repository"
)

// LookEvery is how often followers of an archive look for new records.
const LookEvery = 100 * time.Millisecond

// listAllAfter is how long tail waits for a new record before it lists all names. A new record can sort before the last
// one if it is a whole backup, or if the clocks were set back.
const listAllAfter = 10 * time.Second

// listAllEvery is how often all names are listed anyway, so that those of deleted records are forgotten.
const listAllEvery = time.Hour

// tail finds the records that a cluster adds to a location. It usually lists only the names after the last record.
type tail struct {
	from    *repository.Repository
	cluster string
	seen    map[string]bool
	// after is the name of the last record that starts with logPrefix.
	after string
	// heard is when tail last found a record or listed all names.
	heard time.Time
	// listed is when tail last listed all names.
	listed time.Time
}

// newTail returns a tail that treats the given names as already seen.
func newTail(from *repository.Repository, cluster string, names []string) *tail {
	t := &tail{from: from, cluster: cluster, seen: make(map[string]bool), after: logPrefix}
	t.heard = time.Now()
	t.listed = time.Now()
	for _, name := range names {
		t.seen[name] = true
		if strings.HasPrefix(name, logPrefix) {
			t.after = max(t.after, name)
		}
	}
	return t
}

// next returns new records, sorted by cut. If all is true, it lists all names, and so misses no record.
func (t *tail) next(ctx context.Context, all bool) ([]*Record, error) {
	after := t.after
	all = all || time.Since(t.heard) > listAllAfter || time.Since(t.listed) > listAllEvery
	if all {
		after = ""
	}
	names, err := t.from.NamesAfter(ctx, after)
	if err != nil {
		return nil, err
	}
	fresh := slices.DeleteFunc(slices.Clone(names), func(name string) bool { return t.seen[name] })
	records, _, err := loadRecords(ctx, t.from, fresh, nil)
	if err != nil {
		return nil, err
	}
	if all {
		clear(t.seen)
		t.listed = time.Now()
	}
	for _, name := range names {
		t.seen[name] = true
	}
	records = Of(t.cluster, records)
	slices.SortStableFunc(records, func(a, b *Record) int { return cmp.Compare(a.Cut, b.Cut) })
	for _, r := range records {
		if strings.HasPrefix(r.Name, logPrefix) {
			t.after = r.Name
		}
	}
	if all || len(records) > 0 {
		t.heard = time.Now()
	}
	return records, nil
}
