package main

import (
	"encoding/binary"
	"encoding/gob"
	"io"
	"maps"

	"github.com/hashicorp/raft"
)

// store is the replicated map. Raft calls it from one goroutine.
type store struct{ values map[string][]byte }

func newStore() *store { return &store{values: make(map[string][]byte)} }

// Apply stores a value. door.go describes the command's format.
func (s *store) Apply(entry *raft.Log) any {
	keyEnd := 2 + int(binary.BigEndian.Uint16(entry.Data))
	s.values[string(entry.Data[2:keyEnd])] = entry.Data[keyEnd:]
	return nil
}

// Snapshot copies the map but not the values, which never change.
func (s *store) Snapshot() (raft.FSMSnapshot, error) { return snapshot(maps.Clone(s.values)), nil }

// Restore replaces all values.
func (s *store) Restore(reader io.ReadCloser) error {
	defer reader.Close()
	s.values = make(map[string][]byte)
	return gob.NewDecoder(reader).Decode(&s.values)
}

type snapshot map[string][]byte

// Persist writes the values, and closes or cancels the sink.
func (s snapshot) Persist(sink raft.SnapshotSink) error {
	if err := gob.NewEncoder(sink).Encode(map[string][]byte(s)); err != nil {
		sink.Cancel()
		return err
	}
	return sink.Close()
}

// Release has nothing to do.
func (s snapshot) Release() {}
