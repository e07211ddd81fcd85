package store

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"golang.org/x/sync/errgroup"

	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/partitions/plan"
)

// LeaseReadsMax limits how many leases are read at once.
const LeaseReadsMax = 32

// ConflictError means that the stored table of a set of partitions, with an entry for each worker, gives a partition to two
// workers, or names one that the set lacks. That happens if an old entry is restored. It matches client.ErrInvalid.
type ConflictError struct {
	set Set
	// Key is that of an entry with such a partition.
	Key     string
	entries []storedEntry
}

type storedEntry struct {
	name           string
	lease, version uint64
}

// conflict returns the error for a table, given its keys and its decoded entries.
func (s Set) conflict(key string, items []client.Item, entries memo[plan.Entry]) *ConflictError {
	e := &ConflictError{set: s, Key: key}
	for _, item := range items {
		if name, isEntry := strings.CutPrefix(item.Key, s.entryKey("")); isEntry {
			e.entries = append(e.entries, storedEntry{name: name, lease: entries[item.Key].decoded.Lease, version: item.Version})
		}
	}
	return e
}

// Error names the key, and the command that says what to do.
func (e *ConflictError) Error() string {
	return fmt.Sprintf("%v: key %q has a partition of another worker, or one that the set lacks: see flotilla partitions show %s",
		client.ErrInvalid, e.Key, e.set)
}

// Unwrap returns client.ErrInvalid.
func (e *ConflictError) Unwrap() error { return client.ErrInvalid }

// Repair returns the write that deletes the entries of workers whose leases have ended, and the keys of those entries. Any
// worker may send that write at any time. It is empty if all workers of the table are alive.
func (e *ConflictError) Repair(ctx context.Context, c *client.Client) (w Write, keys []string, err error) {
	hasEnded := make([]bool, len(e.entries))
	reads, ctx := errgroup.WithContext(ctx)
	reads.SetLimit(LeaseReadsMax)
	for i, entry := range e.entries {
		reads.Go(func() error {
			holder, err := c.Holder(ctx, e.set.LeaseName(entry.name))
			if errors.Is(err, client.ErrNotFound) {
				hasEnded[i] = true
				return nil
			}
			// A holder with a lower token proves nothing: the same restore may have put it ahead of a live lease.
			hasEnded[i] = holder.Token > entry.lease
			return err
		})
	}
	if err := reads.Wait(); err != nil {
		return Write{}, nil, err
	}
	for i, entry := range e.entries {
		if key := e.set.entryKey(entry.name); hasEnded[i] {
			keys = append(keys, key)
			w.Conditions = append(w.Conditions, client.VersionIs(key, entry.version))
			w.Ops = append(w.Ops, client.DeleteOp(key))
		}
	}
	return w, keys, nil
}
