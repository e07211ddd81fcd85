package backup

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strconv"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/flotilla-kv/flotilla/internal/ops/backup/repository"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// Names of records are made of the time of their cuts. Those that need others begin with logPrefix.
const (
	nameLayout  = "2006-01-02T15-04-05.000Z"
	logPrefix   = "log-"
	loadsAtOnce = 32
)

// Save saves a record, and gives it its name. It refuses if another cluster has taken the place over.
func Save(ctx context.Context, to *repository.Repository, r *Record) error {
	if owner, err := to.Owner(ctx); err != nil {
		return err
	} else if owner != "" && owner != r.ClusterID {
		return fmt.Errorf("%w (%s), which has taken the place over", ErrOtherCluster, owner)
	}
	r.Name = r.Time().Format(nameLayout)
	if !r.IsWhole() {
		r.Name = logPrefix + r.Name + "-" + strconv.FormatInt(r.Began.Unix(), 36)
	}
	return to.Save(ctx, r.Name, r)
}

// Records loads all records, in the order of their cuts.
func Records(ctx context.Context, from *repository.Repository) ([]*Record, error) {
	names, err := from.Names(ctx)
	if err != nil {
		return nil, err
	}
	records := make([]*Record, len(names))
	all, ctx := errgroup.WithContext(ctx)
	all.SetLimit(loadsAtOnce)
	for i, name := range names {
		all.Go(func() error {
			r := &Record{Name: name}
			records[i] = r
			if err := from.Load(ctx, name, r); err != nil {
				return err
			}
			if r.Version > recordVersion {
				return fmt.Errorf("backup %s was made by flotilla %s, and this is an older version: use that one", name, r.Release)
			}
			if r.Shards < 0 || r.Shards > shardmap.ShardsMax { // a restore allocates memory for each
				return fmt.Errorf("backup %s has %d shards: %w", name, r.Shards, repository.ErrDamaged)
			}
			return nil
		})
	}
	if err := all.Wait(); err != nil {
		return nil, err
	}
	slices.SortFunc(records, func(a, b *Record) int { return cmp.Compare(a.Cut, b.Cut) })
	return records, nil
}

// Time is what the clocks of the nodes showed at the cut. After they were ahead, the groups are at later moments for a while.
func (r *Record) Time() time.Time { return time.UnixMilli(r.step(nil).Clock).UTC() }
