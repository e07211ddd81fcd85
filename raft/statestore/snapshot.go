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
	// isRead is true once all records are encoded, and ended once the end mark is.
	isRead, ended bool
	// err is the first failure. There is no retry, because a new iterator would repeat records.
	err error
}

// PrepareSnapshot empties the write buffer while commits go on. Snapshot blocks them until it has written what is left.
func (r *Replica) PrepareSnapshot() error {
	if err := r.engine.drainReplica(r.prefix); err != nil {
		return fmt.Errorf("snapshot of group %d: %w", r.id.Group, err)
	}
	return nil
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
	return s.NextAdmitted(func(_, _ []byte) (bool, error) { return true, nil })
}

// NextAdmitted is Next for a caller that checks the records. It calls the function admit before it encodes a record, and
// with a nil key before it encodes the end mark, without which no Install finishes. If admit returns false, the chunk is
// empty, and the next call asks about the same record again. An error of admit ends the snapshot.
func (s *Snapshot) NextAdmitted(admit func(key, value []byte) (bool, error)) ([]byte, error) {
	s.stream.dropChunk()
	if s.err == nil && len(s.stream.pending) < ChunkBytes && !s.isRead {
		s.err = s.fill(admit)
	}
	if s.err == nil && s.isRead && !s.ended {
		if s.ended, s.err = admit(nil, nil); s.ended {
			s.stream.end()
		}
	}
	switch {
	case s.err != nil:
		return nil, fmt.Errorf("snapshot of group %d: %w", s.replica.id.Group, s.err)
	case len(s.stream.pending) < ChunkBytes && !s.ended:
		return nil, nil
	case len(s.stream.pending) == 0:
		return nil, io.EOF
	}
	return s.stream.chunk(), nil
}

// iterChunks is how many chunks one iterator reads. An iterator pins memtables, so it must
// be closed soon. But each new iterator reads a block of each level. While compactions are behind, these blocks
// add up to many times the size of a chunk.
const iterChunks = 64

// fill encodes records until a chunk is full, or a record is not admitted.
func (s *Snapshot) fill(admit func(key, value []byte) (bool, error)) error {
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
		key := s.iter.Key()[prefixBytes:]
		if isAdmitted, err := admit(key, value); !isAdmitted || err != nil {
			return err
		}
		s.stream.addRecord(key, value)
	}
	if !s.valid {
		s.isRead = true
		return errors.Join(s.iter.Error(), s.closeIter())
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
