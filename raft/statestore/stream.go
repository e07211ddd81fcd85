package statestore

import (
	"bytes"
	"encoding/binary"
	"fmt"

	"github.com/cespare/xxhash/v2"

	"github.com/flotilla-kv/flotilla/internal/protocol/limits"

	"github.com/flotilla-kv/flotilla/raft"
)

const (
	// ChunkBytes is the largest size of a chunk in a snapshot stream.
	ChunkBytes = 512 << 10
	// streamFieldBytesMax limits a key or value in a stream, so that a damaged length does
	// not allocate memory. A record may be as large as a command.
	streamFieldBytesMax = limits.CommandBytesMax + 1<<20

	streamVersion = 1
	// streamEndTail is the size of the record count and the hash, which follow the final
	// zero.
	streamEndTail = 16
)

// streamWriter encodes records.
type streamWriter struct {
	// pending is the encoded data. It starts with the last returned chunk until dropChunk is called.
	pending []byte
	// chunkBytes is the length of the last returned chunk.
	chunkBytes int
	records    uint64
	// hash covers all bytes before pending.
	hash *xxhash.Digest
}

func newStreamWriter() *streamWriter {
	return &streamWriter{pending: []byte{streamVersion}, hash: xxhash.New()}
}

func (w *streamWriter) addRecord(key, value []byte) {
	w.records++
	w.pending = append(binary.AppendUvarint(w.pending, uint64(len(key))), key...)
	w.pending = append(binary.AppendUvarint(w.pending, uint64(len(value))), value...)
}

func (w *streamWriter) end() {
	w.pending = binary.BigEndian.AppendUint64(append(w.pending, 0), w.records)
	_, _ = w.hash.Write(w.pending) // Writing to a hash never fails.
	w.pending = binary.BigEndian.AppendUint64(w.pending, w.hash.Sum64())
}

// chunk returns the next chunk, which is valid until dropChunk is called.
func (w *streamWriter) chunk() []byte {
	w.chunkBytes = min(len(w.pending), ChunkBytes)
	return w.pending[:w.chunkBytes]
}

// dropChunk removes the last returned chunk from pending.
func (w *streamWriter) dropChunk() {
	_, _ = w.hash.Write(w.pending[:w.chunkBytes])
	w.pending = append(w.pending[:0], w.pending[w.chunkBytes:]...)
	w.chunkBytes = 0
}

// streamReader decodes records from chunks.
type streamReader struct {
	// pending is the data that was received and not yet decoded.
	pending []byte
	records uint64
	// lastKey is the last decoded key.
	lastKey []byte
	// hash covers all bytes before pending.
	hash     *xxhash.Digest
	hasBegun bool
	ended    bool
}

func newStreamReader() *streamReader { return &streamReader{hash: xxhash.New()} }

// add decodes all records that are complete with this chunk, and passes them to the function visit, which must not keep
// its arguments.
func (r *streamReader) add(chunk []byte, visit func(key, value []byte) error) error {
	r.pending = append(r.pending, chunk...)
	rest := r.pending
	for {
		n, err := r.decodeNext(rest, visit)
		if err != nil {
			return err
		}
		if n == 0 {
			break
		}
		rest = rest[n:]
	}
	if len(rest) == len(r.pending) {
		return nil // Nothing was decoded. Skip the copy below, which would be repeated for each chunk of a large record.
	}
	_, _ = r.hash.Write(r.pending[:len(r.pending)-len(rest)])
	r.pending = append(r.pending[:0], rest...)
	return nil
}

// decodeNext decodes the first element of p and returns its length, or 0 if p does not
// contain all of it.
func (r *streamReader) decodeNext(p []byte, visit func(key, value []byte) error) (int, error) {
	switch {
	case len(p) == 0:
		return 0, nil
	case r.ended:
		return 0, fmt.Errorf("%w: %d extra bytes at the end", ErrBadStream, len(p))
	case !r.hasBegun:
		if p[0] > streamVersion {
			return 0, newerStreamError(p[0])
		}
		if p[0] != streamVersion {
			return 0, fmt.Errorf("%w: unknown version %d", ErrBadStream, p[0])
		}
		r.hasBegun = true
		return 1, nil
	case p[0] == 0:
		return r.end(p)
	}
	key, n, err := cutField(p)
	if n == 0 || err != nil {
		return 0, err
	}
	value, m, err := cutField(p[n:])
	if m == 0 || err != nil {
		return 0, err
	}
	if bytes.Compare(key, r.lastKey) <= 0 {
		return 0, fmt.Errorf("%w: keys are out of order", ErrBadStream)
	}
	if err := visit(key, value); err != nil {
		return 0, err
	}
	r.records++
	r.lastKey = append(r.lastKey[:0], key...)
	return n + m, nil
}

// newerStreamError means that only a newer build can read the stream. Its value is the stream's version.
type newerStreamError byte

func (e newerStreamError) Error() string {
	return fmt.Sprintf("the snapshot stream was %v: it has version %d, this node supports up to %d", raft.ErrNewerVersion, byte(e), streamVersion)
}

// Unwrap returns ErrBadStream too, because the effect is the same: the replica keeps its old state.
func (e newerStreamError) Unwrap() []error { return []error{raft.ErrNewerVersion, ErrBadStream} }

// cutField reads a length and that many bytes. The result n is the number of bytes read, or 0 if p does not contain all
// of them.
func cutField(p []byte) (content []byte, n int, err error) {
	length, n := binary.Uvarint(p)
	if n < 0 || length > streamFieldBytesMax {
		return nil, 0, fmt.Errorf("%w: invalid length %d", ErrBadStream, length)
	}
	if n == 0 || uint64(len(p)-n) < length {
		return nil, 0, nil
	}
	return p[n : n+int(length)], n + int(length), nil
}

// end checks the end of the stream. p is the tail of r.pending, starting at the zero that marks the end.
func (r *streamReader) end(p []byte) (int, error) {
	if len(p) < 1+streamEndTail {
		return 0, nil
	}
	_, _ = r.hash.Write(r.pending[:len(r.pending)-len(p)+9])
	if records := binary.BigEndian.Uint64(p[1:]); records != r.records {
		return 0, fmt.Errorf("%w: it has %d records instead of %d", ErrBadStream, r.records, records)
	}
	if binary.BigEndian.Uint64(p[9:]) != r.hash.Sum64() {
		return 0, fmt.Errorf("%w: wrong checksum", ErrBadStream)
	}
	r.ended = true
	return 1 + streamEndTail, nil
}
