package backup

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"time"

	"github.com/flotilla-kv/flotilla/internal/backup/repository"
)

// PollInterval is how often followers of an archive look for new records.
const PollInterval = 100 * time.Millisecond

// listAllAfter is how long tail waits for a new record before it lists all names. That is needed because a new name can
// sort before the last one: if the record is a whole backup, or if the clocks were set back.
const listAllAfter = 10 * time.Second

// listAllEvery is how often all names are listed anyway, so that those of deleted records are forgotten.
const listAllEvery = time.Hour

// Tail finds the records (metadata files of backups and archive increments) that a cluster adds to a repository. A record
// is named after its cut, its point in time. So Tail usually lists only the names after the last record.
type Tail struct {
	repo    *repository.Repository
	cluster string
	seen    map[string]bool
	// lastLogName is the latest record name that starts with logPrefix.
	lastLogName string
	// activeAt is when tail last found a record or listed all names.
	activeAt time.Time
	// listedAt is when tail last listed all names.
	listedAt time.Time
}

// NewTail returns a tail that treats the given names as already seen.
func NewTail(repo *repository.Repository, cluster string, names []string) *Tail {
	t := &Tail{repo: repo, cluster: cluster, seen: make(map[string]bool), lastLogName: logPrefix}
	t.activeAt = time.Now()
	t.listedAt = time.Now()
	for _, name := range names {
		t.seen[name] = true
		if strings.HasPrefix(name, logPrefix) {
			t.lastLogName = max(t.lastLogName, name)
		}
	}
	return t
}

// Next returns new records, sorted by cut. If listAll is true, it lists all names, and so misses no record.
func (t *Tail) Next(ctx context.Context, listAll bool) ([]*Record, error) {
	after := t.lastLogName
	listAll = listAll || time.Since(t.activeAt) > listAllAfter || time.Since(t.listedAt) > listAllEvery
	if listAll {
		after = ""
	}
	names, err := t.repo.NamesAfter(ctx, after)
	if err != nil {
		return nil, err
	}
	newNames := slices.DeleteFunc(slices.Clone(names), func(name string) bool { return t.seen[name] })
	records, _, err := loadRecords(ctx, t.repo, newNames, nil)
	if err != nil {
		return nil, err
	}
	if listAll {
		clear(t.seen)
		t.listedAt = time.Now()
	}
	for _, name := range names {
		t.seen[name] = true
	}
	records = RecordsOf(t.cluster, records)
	slices.SortStableFunc(records, func(a, b *Record) int { return cmp.Compare(a.Cut, b.Cut) })
	for _, r := range records {
		if strings.HasPrefix(r.Name, logPrefix) {
			t.lastLogName = r.Name
		}
	}
	if listAll || len(records) > 0 {
		t.activeAt = time.Now()
	}
	return records, nil
}
