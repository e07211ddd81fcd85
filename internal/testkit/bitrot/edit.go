package bitrot

import (
	"bytes"
	"errors"
	"fmt"
	"log/slog"
	"path/filepath"
	"testing"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/statestore"
)

// Edit applies each edit to a stopped node's replica of a group. All checksums stay valid.
func Edit(t testing.TB, dataDir string, group uint64, edits ...func(*statestore.Replica) error) {
	t.Helper()
	store, err := statestore.Open(statestore.Options{
		Dir:      filepath.Join(dataDir, "state"),
		Logger:   slog.New(slog.DiscardHandler),
		OnFatal:  func(err error) { t.Error(err) },
		OnDamage: func(raft.ReplicaKey) {},
		Replicas: func() []raft.ReplicaKey { return nil },
	})
	if err != nil {
		t.Fatal(err)
	}
	var id raft.ReplicaKey
	err = store.EachApplied(func(stored raft.ReplicaKey, _ raft.Index) {
		if stored.Group == raft.GroupID(group) {
			id = stored
		}
	})
	if err == nil && id.Replica == 0 {
		err = fmt.Errorf("%s has no replica of group %d", dataDir, group)
	}
	for _, edit := range edits {
		if err == nil {
			err = edit(store.Replica(id))
		}
	}
	if err := errors.Join(err, store.Close()); err != nil {
		t.Fatal(err)
	}
}

// Replacing returns an edit that replaces a text in all values. The edit fails if no value contains the text.
func Replacing(old, replacement string) func(*statestore.Replica) error {
	return func(r *statestore.Replica) error {
		index, term, membership, err := r.Applied()
		errNotFound := fmt.Errorf("no value contains %.40q", old)
		text := []byte(old)
		batch, iter := r.NewBatch(), r.NewIter(nil, nil)
		defer batch.Close()
		for valid := iter.First(); valid; valid = iter.Next() {
			if bytes.Contains(iter.Value(), text) {
				batch.Set(iter.Key(), bytes.ReplaceAll(iter.Value(), text, []byte(replacement)))
				errNotFound = nil
			}
		}
		batch.SetApplied(index, term, membership)
		return errors.Join(err, errNotFound, iter.Close(), batch.Commit())
	}
}
