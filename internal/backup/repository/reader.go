package repository

import (
	"context"
	"errors"
	"fmt"
	"io"
	"iter"
	"strings"
	"sync"
)

// readAhead is how many pieces of a stream are read before they are needed.
const readAhead = 3

// fetchResult is the result of reading a piece.
type fetchResult struct {
	piece []byte
	err   error
}

// streamReader reads a stream: a sequence of backup bytes that is stored in chunks, called pieces, one in each file. It
// prefetches a few pieces.
type streamReader struct {
	r      *Repository
	ctx    context.Context
	cancel context.CancelFunc
	// bytesLeft is the number of bytes of the stream that are still expected.
	bytesLeft int64
	loading   sync.WaitGroup
	// prefetched delivers the pending reads in stream order. It is closed after the last one.
	prefetched chan chan fetchResult
	// piece is the current piece, and rest is its unread part.
	piece []byte
	rest  []byte
	// err ends the stream once rest is consumed.
	err error
}

// Read returns a reader for a stream, which verifies each piece. If a file is missing or damaged, the reader's error
// names it, and matches ErrMissing or ErrDamaged. The caller must Close the reader. One goroutine at a time may use it.
func (r *Repository) Read(ctx context.Context, s Stream) io.ReadCloser {
	ctx, cancel := context.WithCancel(ctx)
	sr := &streamReader{r: r, ctx: ctx, cancel: cancel, bytesLeft: s.Bytes, prefetched: make(chan chan fetchResult, readAhead)}
	sr.loading.Go(func() { sr.load(s) })
	return sr
}

// load starts reading the pieces in order, and stays at most readAhead pieces ahead of the consumer.
func (sr *streamReader) load(s Stream) {
	defer close(sr.prefetched)
	for path, err := range sr.r.piecesOf(sr.ctx, s) {
		result := make(chan fetchResult, 1)
		select {
		case sr.prefetched <- result:
		case <-sr.ctx.Done():
			return
		}
		if err != nil {
			result <- fetchResult{err: err}
			return
		}
		sr.loading.Go(func() {
			piece, err := sr.r.loadPiece(sr.ctx, path)
			result <- fetchResult{piece, err}
		})
	}
}

func (sr *streamReader) Read(p []byte) (int, error) {
	for len(sr.rest) == 0 && sr.err == nil {
		sr.nextPiece()
	}
	if len(sr.rest) == 0 {
		return 0, sr.err
	}
	n := copy(p, sr.rest)
	sr.rest = sr.rest[n:]
	return n, nil
}

func (sr *streamReader) nextPiece() {
	if sr.piece != nil {
		sr.r.recycle(sr.piece)
		sr.piece = nil
	}
	result, ok := <-sr.prefetched
	if !ok {
		sr.err = sr.checkEnd()
		return
	}
	f := <-result
	sr.piece = f.piece
	sr.rest = f.piece
	sr.err = f.err
	sr.bytesLeft -= int64(len(f.piece))
}

func (sr *streamReader) checkEnd() error {
	if err := sr.ctx.Err(); err != nil {
		return err
	}
	if sr.bytesLeft != 0 {
		return fmt.Errorf("%s: a stream has %d bytes less than its record says: %w", sr.r.dest, sr.bytesLeft, ErrDamaged)
	}
	return io.EOF
}

// Close cancels the pending reads and waits for them.
func (sr *streamReader) Close() error {
	sr.cancel()
	sr.loading.Wait()
	sr.rest = nil
	sr.err = errors.New("the stream is closed")
	return nil
}

// piecesOf yields the paths of a stream's pieces in their order.
func (r *Repository) piecesOf(ctx context.Context, s Stream) iter.Seq2[string, error] {
	return func(yield func(string, error) bool) {
		for _, path := range s.Pieces {
			if !yield(path, nil) {
				return
			}
		}
		for _, list := range s.Lists {
			text, err := r.loadPiece(ctx, list)
			if err != nil {
				yield("", err)
				return
			}
			for path := range strings.SplitSeq(string(text), "\n") {
				if !yield(path, nil) {
					return
				}
			}
		}
	}
}

// loadPiece reads a piece or a list, and verifies it.
func (r *Repository) loadPiece(ctx context.Context, path string) ([]byte, error) {
	if !isPiece(path) {
		return nil, fmt.Errorf("%s: a record names the piece %.100q: %w", r.dest, path, ErrDamaged)
	}
	data, err := r.files.get(ctx, path, 2*pieceBytesMax)
	if err == nil {
		data, err = r.keys.open(path, data)
	}
	if err != nil {
		return nil, r.fileError(path, err)
	}
	content, err := r.decompressor.DecodeAll(data, r.buffer())
	if err != nil || r.keys.name(content) != nameOf(path) {
		return nil, r.fileError(path, ErrDamaged)
	}
	return content, nil
}
