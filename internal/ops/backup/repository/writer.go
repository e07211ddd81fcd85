package repository

import (
	"context"
	"errors"
	"slices"
	"strings"
	"sync"
	"time"
)

// Stream is where the bytes of a stream are. A record must contain it, or Sweep removes them.
type Stream struct {
	Bytes  int64    `json:"bytes"`
	Pieces []string `json:"pieces,omitempty"` // paths of the pieces, in their order
	Lists  []string `json:"lists,omitempty"`  // if there are many: paths of the files that name them
}

const (
	// inRecord is how many pieces a Stream names itself, so that records stay small.
	inRecord = 64
	// inList is how many pieces a list names. It is then about half as large as a piece can be.
	inList = 50_000
)

// unlockedMax is how long a stream can take if the repository is not locked. Sweep spares its pieces
// for sweepAfter.
const unlockedMax = sweepAfter / 2

// StreamWriter stores a stream. It keeps up to 8 MiB in memory, besides the pieces that are being
// stored. One goroutine at a time may use it.
type StreamWriter struct {
	r       *Repository
	ctx     context.Context
	cancel  context.CancelCauseFunc
	began   time.Time
	suffix  string // see claim
	own     bool   // likewise
	split   splitter
	piece   []byte // not complete
	bytes   int64
	paths   []*string      // of all pieces before; set when storing is done
	storing sync.WaitGroup // counts pieces
}

// NewStream begins a stream. The caller must Close it, even after an error. ctx ends it early.
func (r *Repository) NewStream(ctx context.Context) *StreamWriter {
	ctx, cancel := context.WithCancelCause(ctx)
	return &StreamWriter{r: r, ctx: ctx, cancel: cancel, began: time.Now(), suffix: randomHex(8), split: splitter{gear: r.gear}}
}

// NewOwnStream is NewStream for a stream whose record may be saved after the lock is gone. It shares no pieces.
func (r *Repository) NewOwnStream(ctx context.Context) *StreamWriter {
	w := r.NewStream(ctx)
	w.own = true
	return w
}

// Write adds to the stream. It waits while too many pieces are being stored. If one could not be
// stored, it returns the reason when the next one ends.
func (w *StreamWriter) Write(p []byte) (written int, err error) {
	for written < len(p) {
		if w.piece == nil && len(w.paths) > 0 { // there may be thousands of streams with little in each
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

// endPiece stores the piece while the stream goes on.
func (w *StreamWriter) endPiece() error {
	select {
	case w.r.slots <- struct{}{}:
	case <-w.ctx.Done():
		return context.Cause(w.ctx)
	}
	content, path := w.piece, new(string)
	w.piece = nil
	w.bytes += int64(len(content))
	w.r.read.Add(int64(len(content)))
	w.paths = append(w.paths, path)
	w.storing.Go(func() {
		var err error
		*path, err = w.r.storePiece(w.ctx, pieces, content, w.suffix, w.own)
		if err != nil {
			w.cancel(err)
		}
		w.r.recycle(content)
		<-w.r.slots
	})
	return nil
}

// Close waits until the whole stream is stored. If it returns an error, the stream is not there.
func (w *StreamWriter) Close() (Stream, error) {
	defer w.cancel(errors.New("the stream is closed"))
	if len(w.piece) > 0 {
		_ = w.endPiece() // the context has the error
	}
	w.storing.Wait()
	if err := context.Cause(w.ctx); err != nil {
		return Stream{}, err
	}
	s, err := w.stream()
	if err != nil {
		return Stream{}, err
	}
	if took := time.Since(w.began); took > unlockedMax && w.r.held(backups) == nil {
		return Stream{}, errors.New("the stream took " + took.Round(time.Second).String() + ", which is only possible with the lock")
	}
	return s, nil
}

func (w *StreamWriter) stream() (Stream, error) {
	s := Stream{Bytes: w.bytes}
	for _, path := range w.paths {
		s.Pieces = append(s.Pieces, *path)
	}
	if len(s.Pieces) <= inRecord {
		return s, nil
	}
	for named := range slices.Chunk(s.Pieces, inList) {
		list, err := w.r.storePiece(w.ctx, lists, []byte(strings.Join(named, "\n")), w.suffix, w.own)
		if err != nil {
			return Stream{}, err
		}
		s.Lists = append(s.Lists, list)
	}
	s.Pieces = nil
	return s, nil
}

// storePiece stores a piece unless it is there already.
func (r *Repository) storePiece(ctx context.Context, folder string, content []byte, suffix string, own bool) (path string, err error) {
	if err := r.stillLocked(); err != nil {
		return "", err
	}
	path, there := r.claim(folder, r.keys.name(content), suffix, own)
	if there && r.isReusable(ctx, path) {
		return path, r.confirm(path)
	}
	data := r.keys.seal(path, r.zip.EncodeAll(content, r.buffer()))
	defer r.recycle(data)
	if err := r.putLocked(ctx, path, data, true); err != nil {
		return "", r.failed(path, err)
	}
	r.isStored(path)
	r.added.Add(int64(len(content)))
	r.stored.Add(int64(len(data)))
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

// buffer returns memory for a piece, that of an earlier one if possible.
func (r *Repository) buffer() []byte {
	select {
	case b := <-r.buffers:
		return b[:0]
	default:
		return make([]byte, 0, 2*pieceBytesMin)
	}
}

// recycle takes back the memory of a piece.
func (r *Repository) recycle(piece []byte) {
	if cap(piece) < pieceBytesMin {
		return
	}
	select {
	case r.buffers <- piece:
	default:
	}
}
