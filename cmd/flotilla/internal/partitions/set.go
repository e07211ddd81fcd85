package partitions

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/client/partition"
	"github.com/flotilla-kv/flotilla/internal/partitions/store"
)

var errNoSet = errors.New("does not exist: no worker has joined it")

// Set gives the command flotilla partitions access to a set: the workers of one service on package client/partition. It
// reads their keys in the cluster: the table of who owns which partition, each worker's report, and its lease (a lock).
type Set struct {
	client *client.Client
	keys   store.Set
}

// New sends no request. It fails if no set can have the name.
func New(c *client.Client, name string) (*Set, error) {
	if err := store.Set(name).Check(); err != nil {
		return nil, err
	}
	return &Set{client: c, keys: store.Set(name)}, nil
}

// Status reads the set.
func (s *Set) Status(ctx context.Context) (Status, error) {
	v, err := s.read(ctx, allWorkers)
	if err != nil {
		return Status{}, err
	}
	return v.status(), nil
}

// Locate returns the partition of a key.
func (s *Set) Locate(ctx context.Context, key string) (Partition, error) {
	v, err := s.read(ctx, allWorkers)
	if err != nil {
		return Partition{}, err
	}
	directory, err := partition.Follow(ctx, s.client, string(s.keys))
	if err != nil {
		return Partition{}, err
	}
	defer directory.Close()
	id, err := directory.PartitionOf(key)
	if err == nil {
		err = v.checkPartition(id)
	}
	if err != nil {
		return Partition{}, err
	}
	return v.describePartition(id), nil
}

func allWorkers(string) bool { return true }

// read returns the set. It checks the leases of the selected workers, and takes the others for alive.
func (s *Set) read(ctx context.Context, isSelected func(name string) bool) (*view, error) {
	decoder := store.Decoder{Set: s.keys}
	// The table comes first, because the reports must be at least as new.
	items, err := s.snapshot(ctx, s.keys.TablePrefix())
	if err != nil {
		return nil, err
	}
	table, err := decoder.Table(items)
	if conflict, ok := errors.AsType[*store.ConflictError](err); ok {
		return nil, s.explain(ctx, conflict)
	}
	if err != nil {
		return nil, fmt.Errorf("the table of set %q is unreadable: %w", s.keys, err)
	}
	if table.Table.Partitions == 0 {
		return nil, fmt.Errorf("set %q %w", s.keys, errNoSet)
	}
	if items, err = s.snapshot(ctx, s.keys.StatePrefix()); err != nil {
		return nil, err
	}
	v := newView(s.keys, table, decoder.State(items), time.Now())
	return v, s.checkLeases(ctx, v, isSelected)
}

// explain returns an error that says how to repair a table. It is needed if no worker is running, or if the
// conflicting workers are all alive.
func (s *Set) explain(ctx context.Context, conflict *store.ConflictError) error {
	_, keys, err := conflict.Repair(ctx, s.client)
	if err != nil {
		return fmt.Errorf("read set %q: %w", s.keys, err)
	}
	advice := "to remove the workers that have ended"
	if len(keys) == 0 {
		advice, keys = "to make one of these workers join again", []string{conflict.Key}
	}
	var args strings.Builder
	for _, key := range keys {
		args.WriteString(" '" + strings.ReplaceAll(key, "'", `'\''`) + "'")
	}
	return fmt.Errorf("the table of set %q is unreadable, because its workers' entries conflict; %s, run: flotilla del --%s", s.keys, advice, &args)
}

// snapshot returns the keys with a prefix as of one time. A scan could see a moving partition at two workers, or at none.
func (s *Set) snapshot(ctx context.Context, prefix string) ([]client.Item, error) {
	mirror, err := s.client.Mirror(ctx, prefix)
	if err != nil {
		return nil, fmt.Errorf("read set %q: %w", s.keys, err)
	}
	defer mirror.Close()
	return mirror.Items(), nil
}

// checkLeases marks the dead workers. The table keeps them as long as no other worker runs.
func (s *Set) checkLeases(ctx context.Context, v *view, isSelected func(name string) bool) error {
	group, ctx := errgroup.WithContext(ctx)
	group.SetLimit(store.LeaseReadsMax)
	for _, w := range v.workers {
		if !isSelected(w.Name) {
			continue
		}
		group.Go(func() error {
			holder, err := s.client.Holder(ctx, s.keys.LeaseName(w.Name))
			if err != nil && !errors.Is(err, client.ErrNotFound) {
				return fmt.Errorf("read set %q: %w", s.keys, err)
			}
			w.isDead = holder.Token != w.Lease
			return nil
		})
	}
	return group.Wait()
}
