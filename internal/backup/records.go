package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/flotilla-kv/flotilla/internal/backup/repository"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// A record is the metadata file of a backup, or of one increment of a continuous archive. It is named after its cut, the
// point in time that it represents. The name starts with logPrefix unless the record is a whole backup.
const (
	nameLayout  = "2006-01-02T15-04-05.000Z"
	logPrefix   = "log-"
	loadsAtOnce = 32
)

// Save names a record and saves it. It refuses if another cluster has taken over the location, or if the location
// was emptied and created again since the record's series began.
func Save(ctx context.Context, repo *repository.Repository, r *Record) error {
	ownership, err := repo.Ownership(ctx)
	if err != nil {
		return err
	}
	if owner := ownership.ID; owner != "" && owner != r.ClusterID {
		if err := checkNotReplaced(ctx, repo, r.ClusterID); err != nil {
			return err
		}
		return fmt.Errorf("%w (%s), which has taken the place over", ErrOtherCluster, owner)
	}
	if r.repositoryID != "" && r.repositoryID != ownership.RepositoryID {
		return fmt.Errorf("%s: %w", repo, repository.ErrEmptied)
	}
	r.Name = r.Time().Format(nameLayout)
	if !r.IsWhole() {
		r.Name = logPrefix + r.Name + "-" + strconv.FormatInt(r.Began.Unix(), 36)
	}
	return repo.Save(ctx, r.Name, r)
}

// errNewerRecord means that a record cannot be read before the program is upgraded.
var errNewerRecord = errors.New("this program is too old to read it: use that release or a later one")

// LoadRecords loads all records, sorted by cut. It is safe to call while an archive is joining records.
func LoadRecords(ctx context.Context, repo *repository.Repository) ([]*Record, error) {
	return loadAllRecords(ctx, repo, nil)
}

// loadAllRecords implements LoadRecords. If onDamage is not nil, damaged records are reported to it and skipped.
func loadAllRecords(ctx context.Context, repo *repository.Repository,
	onDamage func(name string, cause error)) (records []*Record, err error) {
	triedNames := make(map[string]bool)
	// If a record has disappeared, list again to find the joined record that replaces it.
	for someDeleted := true; someDeleted; {
		names, err := repo.Names(ctx)
		if err != nil {
			return nil, err
		}
		names = slices.DeleteFunc(names, func(name string) bool { return triedNames[name] })
		for _, name := range names {
			triedNames[name] = true
		}
		var batch []*Record
		if batch, someDeleted, err = loadRecords(ctx, repo, names, onDamage); err != nil {
			return nil, err
		}
		records = append(records, batch...)
	}
	slices.SortFunc(records, func(a, b *Record) int { return cmp.Compare(a.Cut, b.Cut) })
	return records, nil
}

// loadRecords loads the named records. someDeleted is true if any is missing from the result. If onDamage is not nil,
// damaged records are reported to it and skipped.
func loadRecords(ctx context.Context, repo *repository.Repository, names []string,
	onDamage func(name string, cause error)) (records []*Record, someDeleted bool, err error) {
	records = make([]*Record, len(names))
	damageErrors := make([]error, len(names))
	loads, ctx := errgroup.WithContext(ctx)
	loads.SetLimit(loadsAtOnce)
	for i, name := range names {
		loads.Go(func() error {
			r := &Record{Name: name}
			switch err := repo.Load(ctx, name, r); {
			case errors.Is(err, repository.ErrMissing):
				return nil
			case errors.Is(err, repository.ErrDamaged) && onDamage != nil:
				damageErrors[i] = err
				return nil
			case err != nil:
				return err
			case r.Version > recordVersion:
				return fmt.Errorf("backup %s was made by flotilla %s, and %w", name, r.Release, errNewerRecord)
			case r.Shards < 0 || r.Shards > shardmap.ShardsMax:
				// A restore allocates memory for each shard, so the count must be checked.
				return fmt.Errorf("backup %s has %d shards: %w", name, r.Shards, repository.ErrDamaged)
			case r.Hash > shardmap.Slots:
				return fmt.Errorf("backup %s has the unknown %v: %w", name, r.Hash, repository.ErrDamaged)
			}
			records[i] = r
			return nil
		})
	}
	if err := loads.Wait(); err != nil {
		return nil, false, err
	}
	for i, cause := range damageErrors {
		if cause != nil {
			onDamage(names[i], cause)
		}
	}
	records = slices.DeleteFunc(records, func(r *Record) bool { return r == nil })
	return records, len(records) < len(names), nil
}

// Time returns the nodes' wall-clock time at the cut. It is earlier than Cut for a while after the clocks were set
// back.
func (r *Record) Time() time.Time { return time.UnixMilli(r.clockSample(nil).Clock).UTC() }

// ErrNoArchive means that a location has no records of a cluster.
var ErrNoArchive = errors.New("no backup")

// LastRecord returns the latest record of a cluster, judging by names. It loads only a few records, and skips damaged
// ones.
func LastRecord(ctx context.Context, repo *repository.Repository, cluster string) (*Record, error) {
	return lastRecord(ctx, repo, cluster, true /* prefersArchive */, func(string, error) {})
}

// NewestRecord is like LastRecord, but also counts a backup that is only a little later than the archive's last record.
// damaged is the name of the latest damaged record that it has skipped, or "". It may be set together with an error.
func NewestRecord(ctx context.Context, repo *repository.Repository, cluster string) (r *Record, damaged string, err error) {
	r, err = lastRecord(ctx, repo, cluster, false /* prefersArchive */, func(name string, _ error) {
		if timeInName(name) > timeInName(damaged) {
			damaged = name
		}
	})
	return r, damaged, err
}

// Precedes reports whether a record is older than the one with the given name, judging by names.
func (r *Record) Precedes(name string) bool { return timeInName(r.Name) < timeInName(name) }

// timeInName returns the time in a record's name, as a text that sorts by time.
func timeInName(name string) string {
	name = strings.TrimPrefix(name, logPrefix)
	return name[:min(len(name), len(nameLayout))]
}

func lastRecord(ctx context.Context, repo *repository.Repository, cluster string, prefersArchive bool,
	onDamage func(name string, cause error)) (last *Record, err error) {
	names, err := repo.Names(ctx)
	if err != nil {
		return nil, err
	}
	firstLog, _ := slices.BinarySearch(names, logPrefix)
	for _, namesOfKind := range [][]string{names[:firstLog], names[firstLog:]} {
		for _, name := range slices.Backward(namesOfKind) {
			records, _, err := loadRecords(ctx, repo, []string{name}, onDamage)
			if err != nil {
				return nil, err
			}
			records = RecordsOf(cluster, records)
			if len(records) == 0 {
				continue
			}
			// The first pass finds the latest backup, and the second finds the archive's latest record. As in a
			// ReplayedCluster, the archive's record wins unless the backup is much later.
			if r := records[0]; last == nil || r.Cut > last.Cut || (prefersArchive && last.isConcurrentBackup(r)) {
				last = r
			}
			break
		}
	}
	if last == nil {
		return nil, fmt.Errorf("%s has %w of cluster %s", repo, ErrNoArchive, cluster)
	}
	return last, nil
}
