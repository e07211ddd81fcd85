package statestore

import (
	"fmt"
	"io"
)

// ReadStream reads the chunks of a Snapshot from r, and calls the function visit for each record, in the order of the
// keys. That function must not keep its arguments. The checksum comes last, so the records can be trusted only if
// ReadStream returns nil. The error is ErrBadStream if the stream is damaged or incomplete, or if other data follows
// it.
func ReadStream(r io.Reader, visit func(key, value []byte) error) error {
	stream, chunk := newStreamReader(), make([]byte, 64<<10)
	for {
		n, readErr := r.Read(chunk)
		if err := stream.add(chunk[:n], visit); err != nil {
			return err
		}
		if readErr == io.EOF {
			return stream.checkEnded()
		}
		if readErr != nil {
			return readErr
		}
	}
}

// checkEnded returns ErrBadStream if the stream is incomplete. It is called after the last chunk.
func (r *streamReader) checkEnded() error {
	if !r.ended {
		return fmt.Errorf("%w: it ends after %d records without an end mark", ErrBadStream, r.records)
	}
	return nil
}
