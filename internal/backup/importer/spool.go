package importer

import (
	"errors"
	"fmt"
	"os"
	"sync"

	"github.com/flotilla-kv/flotilla/internal/base/wakeup"
	"github.com/flotilla-kv/flotilla/internal/storage/unnamed"
)

// segmentBytes is the size of the files of a spool. A file is freed when it has been read.
const segmentBytes = 64 << 20

// errTemp distinguishes failures of temporary files from failures of the connection that fills them.
var errTemp = errors.New("temporary files failed (see --temp)")

// tempFile makes a file without a name, so that nothing is left if the process is killed.
func tempFile(dir string) (*os.File, error) {
	f, err := unnamed.Create(dir)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", errTemp, err)
	}
	return f, nil
}

// spool is a queue of bytes in temporary files, which only the disk limits. One goroutine writes, and one reads.
type spool struct {
	dir          string
	segmentBytes int64
	// grown is signaled after each write.
	grown chan struct{}

	// mu guards the fields below.
	mu sync.Mutex
	// files[0] contains the next byte to read.
	files                   []*os.File
	writtenBytes, readBytes int64
}

func newSpool(dir string) *spool {
	return &spool{dir: dir, segmentBytes: segmentBytes, grown: make(chan struct{}, 1)}
}

// size returns how many bytes have been written in total, including those that have already been read.
func (s *spool) size() int64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.writtenBytes
}

// Write implements io.Writer.
func (s *spool) Write(p []byte) (written int, err error) {
	for written < len(p) {
		f, offset, err := s.end()
		if err != nil {
			return written, err
		}
		n, err := f.WriteAt(p[written:min(len(p), written+int(s.segmentBytes-offset))], offset)
		if err != nil {
			return written, fmt.Errorf("%w: %w", errTemp, err)
		}
		written += n
		s.mu.Lock()
		s.writtenBytes += int64(n)
		s.mu.Unlock()
		wakeup.Send(s.grown)
	}
	return written, nil
}

// end returns where the next byte is written.
func (s *spool) end() (f *os.File, offset int64, err error) {
	offset = s.size() % s.segmentBytes
	if offset == 0 {
		if f, err = tempFile(s.dir); err != nil {
			return nil, 0, err
		}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if f != nil {
		s.files = append(s.files, f)
	}
	return s.files[len(s.files)-1], offset, nil
}

// take reads the available bytes. It returns 0 instead of blocking.
func (s *spool) take(p []byte) (int, error) {
	s.mu.Lock()
	files := s.files
	offset := s.readBytes % s.segmentBytes
	unreadBytes := s.writtenBytes - s.readBytes
	s.mu.Unlock()
	n := min(int64(len(p)), unreadBytes, s.segmentBytes-offset)
	if n == 0 {
		return 0, nil
	}
	if _, err := files[0].ReadAt(p[:n], offset); err != nil {
		return 0, fmt.Errorf("%w: %w", errTemp, err)
	}
	s.mu.Lock()
	s.readBytes += n
	if offset+n == s.segmentBytes {
		s.files = s.files[1:]
		defer files[0].Close()
	}
	s.mu.Unlock()
	return int(n), nil
}

// close frees the files. Nobody may use the spool any more.
func (s *spool) close() {
	for _, f := range s.files {
		f.Close()
	}
}
