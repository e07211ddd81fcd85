package statestore

import (
	"errors"
	"fmt"
	"io"

	"github.com/flotilla-kv/flotilla/raft"
)

// Snapshot streams the state of a replica at one moment. It may stay open for a long time,
// because it needs little memory: one chunk and one record. It does keep files in use. Only one
// goroutine may use it at a time.
type Snapshot struct {
	// Mark describes the state.
	Mark raft.SnapshotMark

	replica *Replica
	raw     rawView
	stream  *streamWriter
	// iter is nil between the closing of one iterator and the opening of the next.
	iter rawIter
	// valid is true if iter is at a record.
	valid bool
	// chunks is the number of chunks that the current iterator has filled.
	chunks int
	// resumeKey is the key, with its prefix, at which the next iterator begins.
	resumeKey []byte
	// chunksMax is how many chunks one iterator reads. It is iterChunks, or less in tests.
	chunksMax int
	ended     bool
	// err is the first failure. There is no retry, because a new iterator would repeat records.
	err error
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
	record, ok, err := readApplied(r.prefix, raw.newIter)
	if err == nil && !ok {
		err = ErrNoState
	}
	if err != nil {
		return nil, fmt.Errorf("snapshot of group %d: %w", r.id.Group, errors.Join(err, raw.close()))
	}
	resumeKey, _ := r.bounds(nil, nil)
	s := &Snapshot{Mark: record.SnapshotMark, replica: r, raw: raw, stream: newStreamWriter(), resumeKey: resumeKey}
	s.chunksMax = iterChunks
	return s, nil
}

// Next returns the next chunk, which has at most ChunkBytes and is valid until
// the next call. After the last chunk it returns io.EOF.
func (s *Snapshot) Next() ([]byte, error) {
	s.stream.dropChunk()
	if s.err == nil && len(s.stream.pending) < ChunkBytes && !s.ended {
		s.err = s.fill()
	}
	if s.err != nil {
		return nil, fmt.Errorf("snapshot of group %d: %w", s.replica.id.Group, s.err)
	}
	if len(s.stream.pending) == 0 {
		return nil, io.EOF
	}
	return s.stream.chunk(), nil
}

// iterChunks is how many chunks one iterator reads. An iterator pins memtables, so it must
// be closed soon. But each new iterator reads a block of each level. While compactions are behind, these blocks
// add up to many times the size of a chunk.
const iterChunks = 64

// fill encodes records until a chunk is full.
func (s *Snapshot) fill() error {
	if s.iter == nil {
		iter, err := s.raw.newIter(s.resumeKey, s.replica.end)
		if err != nil {
			return err
		}
		s.iter = iter
		s.chunks = 0
		s.valid = iter.First()
	}
	for ; s.valid && len(s.stream.pending) < ChunkBytes; s.valid = s.iter.Next() {
		value := s.iter.Value()
		if err := s.iter.Error(); err != nil {
			return err
		}
		s.stream.addRecord(s.iter.Key()[prefixBytes:], value)
	}
	if !s.valid {
		if err := errors.Join(s.iter.Error(), s.closeIter()); err != nil {
			return err
		}
		s.ended = true
		s.stream.end()
		return nil
	}
	s.chunks++
	if s.chunks < s.chunksMax {
		return nil
	}
	s.resumeKey = append(s.resumeKey[:0], s.iter.Key()...)
	return s.closeIter()
}

// Idle releases the memory that the snapshot pins in the store, until the next call of Next. Call it before a long
// pause.
func (s *Snapshot) Idle() {
	if s.iter != nil && s.err == nil {
		s.resumeKey = append(s.resumeKey[:0], s.iter.Key()...)
		s.err = s.closeIter()
	}
}

func (s *Snapshot) closeIter() (err error) {
	if s.iter != nil {
		err = s.iter.Close()
		s.iter = nil
	}
	return err
}

// Close releases the snapshot.
func (s *Snapshot) Close() error { return errors.Join(s.closeIter(), s.raw.close()) }
