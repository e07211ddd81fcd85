package repository

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"
)

// Stream refers to a stored sequence of bytes, which is split into chunks called pieces, one in each file. It must be
// saved in a record (a backup's metadata), or Sweep, the garbage collector, removes the pieces.
type Stream struct {
	Bytes int64 `json:"bytes"`
	// Pieces has the paths of the pieces, in order.
	Pieces []string `json:"pieces,omitempty"`
	// Lists replaces Pieces for a long stream. It has the paths of the files that list the pieces.
	Lists []string `json:"lists,omitempty"`
}

const (
	// recordPiecesMax limits Stream.Pieces, so that records stay small.
	recordPiecesMax = 64
	// listPiecesMax limits the pieces in one list, which keeps the list at about half of pieceBytesMax.
	listPiecesMax = 50_000
)

// unlockedStreamTimeMax is how long a stream can take if the repository is not locked. Sweep spares its pieces
// for sweepAfter.
const unlockedStreamTimeMax = sweepAfter / 2

// ErrNeedsLock means that a stream has taken too long without the backup lock, so that Sweep might remove its pieces.
var ErrNeedsLock = errors.New("that is only possible with the lock")

// StreamWriter stores a stream. It keeps up to 8 MiB in memory, besides the pieces that are being
// stored. One goroutine at a time may use it.
type StreamWriter struct {
	r      *Repository
	ctx    context.Context
	cancel context.CancelCauseFunc
	began  time.Time
	// suffix ends the path of each piece that other streams must not reuse. unshared is true if that applies to all
	// pieces of this stream, even while the lock is held.
	suffix   string
	unshared bool
	split    splitter
	// piece is the piece that is being filled.
	piece []byte
	bytes int64
	// paths has an element for each completed piece. Its value is set when the piece has been stored.
	paths []*string
	// storing counts the pieces that are being stored.
	storing sync.WaitGroup
}

// NewStream begins a stream. The caller must Close it, even after an error. ctx ends it early.
func (r *Repository) NewStream(ctx context.Context) *StreamWriter {
	ctx, cancel := context.WithCancelCause(ctx)
	return &StreamWriter{r: r, ctx: ctx, cancel: cancel, began: time.Now(), suffix: randomHex(8), split: splitter{gear: r.gear}}
}

// NewUnsharedStream is NewStream for a stream whose record may be saved after the lock is released. It reuses no pieces,
// and no other stream reuses its pieces.
func (r *Repository) NewUnsharedStream(ctx context.Context) *StreamWriter {
	w := r.NewStream(ctx)
	w.unshared = true
	return w
}

// Write appends to the stream. It blocks while too many pieces are being stored. Pieces are stored in the background,
// so a failure is reported by a later Write or by Close.
func (w *StreamWriter) Write(p []byte) (written int, err error) {
	for written < len(p) {
		// The first piece gets no large buffer, because there may be thousands of tiny streams.
		if w.piece == nil && len(w.paths) > 0 {
			w.piece = w.r.buffer()
		}
		n, ends := w.split.cut(len(w.piece), p[written:])
		w.piece = append(w.piece, p[written:written+n]...)
		written += n
		if ends {
			if err := w.endPiece(); err != nil {
				return written, err
			}
		}
	}
	return written, nil
}

// endPiece starts storing the current piece in the background.
func (w *StreamWriter) endPiece() error {
	if err := w.checkUnlockedTime(); err != nil {
		w.cancel(err)
		return err
	}
	select {
	case w.r.slots <- struct{}{}:
	case <-w.ctx.Done():
		return context.Cause(w.ctx)
	}
	content := w.piece
	path := new(string)
	w.piece = nil
	w.bytes += int64(len(content))
	w.r.readBytes.Add(int64(len(content)))
	w.paths = append(w.paths, path)
	w.storing.Go(func() {
		var err error
		*path, err = w.r.storePiece(w.ctx, piecesFolder, content, w.suffix, w.unshared)
		if err != nil {
			w.cancel(err)
		}
		w.r.recycle(content)
		<-w.r.slots
	})
	return nil
}

// Close waits until the whole stream is stored. After an error, the stream must not be used in a record.
func (w *StreamWriter) Close() (Stream, error) {
	defer w.cancel(errors.New("the stream is closed"))
	if len(w.piece) > 0 {
		// Any error is picked up from the context below.
		_ = w.endPiece()
	}
	w.storing.Wait()
	if err := context.Cause(w.ctx); err != nil {
		return Stream{}, err
	}
	s, err := w.stream()
	if err != nil {
		return Stream{}, err
	}
	if err := w.checkUnlockedTime(); err != nil {
		return Stream{}, err
	}
	return s, nil
}

// checkUnlockedTime returns ErrNeedsLock unless the stream is young, or the lock was acquired while it was.
func (w *StreamWriter) checkUnlockedTime() error {
	unlockedUntil := time.Now()
	if l := w.r.heldLock(backupPurpose); l != nil {
		unlockedUntil = l.acquiredAt
	}
	if took := unlockedUntil.Sub(w.began); took > unlockedStreamTimeMax {
		return fmt.Errorf("the stream took %v: %w", took.Round(time.Second), ErrNeedsLock)
	}
	return nil
}

func (w *StreamWriter) stream() (Stream, error) {
	s := Stream{Bytes: w.bytes}
	for _, path := range w.paths {
		s.Pieces = append(s.Pieces, *path)
	}
	if len(s.Pieces) <= recordPiecesMax {
		return s, nil
	}
	for paths := range slices.Chunk(s.Pieces, listPiecesMax) {
		list, err := w.r.storePiece(w.ctx, listsFolder, []byte(strings.Join(paths, "\n")), w.suffix, w.unshared)
		if err != nil {
			return Stream{}, err
		}
		s.Lists = append(s.Lists, list)
	}
	s.Pieces = nil
	return s, nil
}

// storePiece stores a piece unless it is there already.
func (r *Repository) storePiece(ctx context.Context, folder string, content []byte, suffix string, unshared bool) (path string, err error) {
	if err := r.checkLocksHeld(); err != nil {
		return "", err
	}
	path, exists := r.claim(folder, r.keys.name(content), suffix, unshared)
	if exists && r.isReusable(ctx, path) {
		return path, r.makeDurable(path)
	}
	data := r.keys.seal(path, r.compressor.EncodeAll(content, r.buffer()))
	defer r.recycle(data)
	if err := r.putLocked(ctx, path, data, true /* replace */); err != nil {
		return "", r.fileError(path, err)
	}
	r.markStored(path)
	r.addedBytes.Add(int64(len(content)))
	r.storedBytes.Add(int64(len(data)))
	return path, nil
}

// isReusable reports whether a stored piece is intact. A damaged one would spoil every later backup of the same data.
// Buckets are trusted, because their servers keep checksums, and a download of all pieces would cost time and money.
func (r *Repository) isReusable(ctx context.Context, path string) bool {
	if _, isBucket := r.files.(*bucket); isBucket {
		return true
	}
	content, err := r.loadPiece(ctx, path)
	r.recycle(content)
	return err == nil
}

// buffer returns an empty buffer for a piece, from the pool if possible.
func (r *Repository) buffer() []byte {
	select {
	case b := <-r.buffers:
		return b[:0]
	default:
		return make([]byte, 0, 2*pieceBytesMin)
	}
}

// recycle returns a piece's buffer to the pool.
func (r *Repository) recycle(piece []byte) {
	if cap(piece) < pieceBytesMin {
		return
	}
	select {
	case r.buffers <- piece:
	default:
	}
}
