package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/flotilla-kv/flotilla/internal/backup/repository"
)

// IsDamage reports whether an error says that a file is damaged or missing.
func IsDamage(err error) bool {
	return errors.Is(err, repository.ErrDamaged) || errors.Is(err, repository.ErrMissing)
}

// IntactRecords finds how much of a damaged archive can still be restored. It returns a cluster's records up to the latest
// cut (point in time) that needs no damaged file, and calls onDamage for each damaged record that it skips. lost is true if
// the archive may have had later cuts.
func IntactRecords(ctx context.Context, repo *repository.Repository, cluster string,
	onDamage func(name string, cause error)) (intact []*Record, lost bool, err error) {
	records, err := loadAllRecords(ctx, repo, func(name string, cause error) {
		lost = true
		onDamage(name, cause)
	})
	if err != nil {
		return nil, false, err
	}
	clusterRecords := RecordsOf(cluster, records)
	verified := make(map[string]bool)
	for intact = slices.Clone(clusterRecords); ; {
		spans := Spans(intact)
		if len(spans) == 0 {
			return nil, false, AsGap(fmt.Errorf("%s has %w of cluster %s that is intact", repo, ErrNoArchive, cluster))
		}
		cut := spans[len(spans)-1].To
		intact = slices.DeleteFunc(intact, func(r *Record) bool { return r.Cut > cut })
		p, err := PlanForMoment(intact, cut)
		if err != nil {
			return nil, false, AsGap(err)
		}
		names := slices.DeleteFunc(p.recordsNeeded(intact), func(name string) bool { return verified[name] })
		if len(names) == 0 {
			return intact, lost || cut < clusterRecords[len(clusterRecords)-1].Cut, nil
		}
		for name, err := range repo.Verify(ctx, nil, names...) {
			verified[name] = true
			if IsDamage(err) {
				onDamage(name, err)
				intact = slices.DeleteFunc(intact, func(r *Record) bool { return r.Name == name })
			} else if err != nil {
				return nil, false, err
			}
		}
		if err := ctx.Err(); err != nil {
			return nil, false, err
		}
	}
}

// recordsNeeded returns the names of the records whose streams the plan reads.
func (p *Plan) recordsNeeded(records []*Record) (names []string) {
	used := make(map[string]bool)
	for _, file := range firstFiles(p.groups) {
		used[file] = true
	}
	for _, r := range records {
		if slices.ContainsFunc(firstFiles(r.Groups), func(file string) bool { return used[file] }) {
			names = append(names, r.Name)
		}
	}
	return names
}

// firstFiles returns the first file of each stream of some groups.
func firstFiles(groups []Group) (files []string) {
	for _, g := range groups {
		for _, s := range append([]repository.Stream{g.State}, g.Log...) {
			if file := cmp.Or(slices.Concat(s.Pieces, s.Lists)...); file != "" {
				files = append(files, file)
			}
		}
	}
	return files
}
