package importer

import (
	"errors"
	"fmt"
	"os"
	"sync"
)

// segmentBytes is the size of the files of a spool. A file is freed when it has been read.
const segmentBytes = 64 << 20

// errTemp distinguishes failures of temporary files from failures of the connection that fills them.
var errTemp = errors.New("temporary files failed (see --temp)")

// tempFile makes a file without a name, so that nothing is left if the process is killed.
func tempFile(dir string) (*os.File, error) {
	f, err := os.CreateTemp(dir, "flotilla-import-")
	if err != nil {
		return nil, fmt.Errorf("%w: %w", errTemp, err)
	}
	// This fails on Windows, which cannot remove an open file.
	_ = os.Remove(f.Name())
	return f, nil
}

// spool is a queue of bytes in temporary files, which only the disk limits. One goroutine writes, and one reads.
type spool struct {
	dir     string
	segment int64
	// grown is signaled after each write.
	grown chan struct{}

	// mu guards the fields below.
	mu sync.Mutex
	// files[0] contains the next byte to read.
	files         []*os.File
	written, read int64
}

func newSpool(dir string) *spool {
	return &spool{dir: dir, segment: segmentBytes, grown: make(chan struct{}, 1)}
}

func (s *spool) size() int64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.written
}

// Write implements io.Writer.
func (s *spool) Write(p []byte) (done int, err error) {
	for done < len(p) {
		f, at, err := s.end()
		if err != nil {
			return done, err
		}
		n, err := f.WriteAt(p[done:min(len(p), done+int(s.segment-at))], at)
		if err != nil {
			return done, fmt.Errorf("%w: %w", errTemp, err)
		}
		done += n
		s.mu.Lock()
		s.written += int64(n)
		s.mu.Unlock()
		signal(s.grown)
	}
	return done, nil
}

// end returns where the next byte is written.
func (s *spool) end() (f *os.File, at int64, err error) {
	at = s.size() % s.segment
	if at == 0 {
		if f, err = tempFile(s.dir); err != nil {
			return nil, 0, err
		}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if f != nil {
		s.files = append(s.files, f)
	}
	return s.files[len(s.files)-1], at, nil
}

// take reads the available bytes. It returns 0 instead of blocking.
func (s *spool) take(p []byte) (int, error) {
	s.mu.Lock()
	files := s.files
	at := s.read % s.segment
	left := s.written - s.read
	s.mu.Unlock()
	n := min(int64(len(p)), left, s.segment-at)
	if n == 0 {
		return 0, nil
	}
	if _, err := files[0].ReadAt(p[:n], at); err != nil {
		return 0, fmt.Errorf("%w: %w", errTemp, err)
	}
	s.mu.Lock()
	s.read += n
	if at+n == s.segment {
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

// signal does a non-blocking send on a channel with a capacity of 1.
func signal(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}
