package statestore

import (
	"errors"
	"fmt"
	"io"

	"github.com/flotilla-kv/flotilla/raft"
)

// Snapshot streams the state of a replica at one moment. It may be kept for long,
// because it keeps files in use and little memory: a chunk and a record. Only one
// goroutine may use it at a time.
type Snapshot struct {
	// Mark describes the state.
	Mark raft.SnapshotMark

	replica   *Replica
	raw       rawView
	stream    *streamWriter
	iter      rawIter // nil between two iterators
	valid     bool    // it is at a record
	chunks    int     // that it has read
	resume    []byte  // where the next one begins, with the prefix
	chunksMax int     // iterChunks; smaller in tests
	ended     bool
	failed    error // another iterator would repeat records
}

// Snapshot returns a snapshot of the current state. It must be closed. The error
// is ErrNoState if nothing was applied.
func (r *Replica) Snapshot() (*Snapshot, error) {
	if r.Different() {
		return nil, fmt.Errorf("snapshot of group %d: %w", r.id.Group, ErrDifferent)
	}
	raw, err := r.engine.newSnapshot(r.prefix, r.end)
	if err != nil {
		return nil, fmt.Errorf("snapshot of group %d: %w", r.id.Group, err)
	}
	a, ok, err := readApplied(r.prefix, raw.newIter)
	if err == nil && !ok {
		err = ErrNoState
	}
	if err != nil {
		return nil, fmt.Errorf("snapshot of group %d: %w", r.id.Group, errors.Join(err, raw.close()))
	}
	resume, _ := r.bounds(nil, nil)
	s := &Snapshot{Mark: a.SnapshotMark, replica: r, raw: raw, stream: newStreamWriter(), resume: resume}
	s.chunksMax = iterChunks
	return s, nil
}

// Next returns the next chunk, which has at most ChunkBytes and is valid until
// the next call. After the last chunk it returns io.EOF.
func (s *Snapshot) Next() ([]byte, error) {
	s.stream.forget()
	if s.failed == nil && len(s.stream.pending) < ChunkBytes && !s.ended {
		s.failed = s.fill()
	}
	if s.failed != nil {
		return nil, fmt.Errorf("snapshot of group %d: %w", s.replica.id.Group, s.failed)
	}
	if len(s.stream.pending) == 0 {
		return nil, io.EOF
	}
	return s.stream.chunk(), nil
}

// iterChunks is how many chunks one iterator reads. It keeps memtables in use, so it must end soon. But a new one
// reads a block of each level, which is many times a chunk while compactions are behind.
const iterChunks = 64

// fill encodes records until a chunk is full.
func (s *Snapshot) fill() error {
	if s.iter == nil {
		iter, err := s.raw.newIter(s.resume, s.replica.end)
		if err != nil {
			return err
		}
		s.iter, s.chunks, s.valid = iter, 0, iter.First()
	}
	for ; s.valid && len(s.stream.pending) < ChunkBytes; s.valid = s.iter.Next() {
		value := s.iter.Value()
		if err := s.iter.Error(); err != nil {
			return err
		}
		s.stream.record(s.iter.Key()[prefixBytes:], value)
	}
	if !s.valid {
		if err := errors.Join(s.iter.Error(), s.closeIter()); err != nil {
			return err
		}
		s.ended = true
		s.stream.end()
		return nil
	}
	if s.chunks++; s.chunks < s.chunksMax {
		return nil
	}
	s.resume = append(s.resume[:0], s.iter.Key()...)
	return s.closeIter()
}

func (s *Snapshot) closeIter() (err error) {
	if s.iter != nil {
		err, s.iter = s.iter.Close(), nil
	}
	return err
}

// Close releases the snapshot.
func (s *Snapshot) Close() error { return errors.Join(s.closeIter(), s.raw.close()) }
