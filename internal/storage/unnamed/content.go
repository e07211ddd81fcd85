package unnamed

import (
	"errors"
	"io"
	"os"
	"sync"
	"sync/atomic"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// extentBytes is the unit in which files get space. It wastes about 3 % of a table of 4 MiB, and 100 GiB need about 3 MiB
// of memory.
const extentBytes = 256 << 10

// space stores all files of an FS in one real file, which has no name so that the kernel frees it when the process ends. It
// divides that file into extents of extentBytes, which are known by their offsets.
type space struct {
	file *os.File

	// mu guards the fields below.
	mu sync.Mutex
	// end is the offset of the first extent that was never used.
	end  int64
	free []int64
}

func (s *space) allocate() (extent int64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.free) == 0 {
		s.end += extentBytes
		return s.end - extentBytes
	}
	// The oldest comes first, so that a new file gets a removed one's extents in order, and the kernel can read ahead.
	extent, s.free = s.free[0], s.free[1:]
	return extent
}

func (s *space) giveBack(extents []int64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.free = append(s.free, extents...)
}

func (s *space) freeBytes() uint64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	return uint64(len(s.free)) * extentBytes
}

// content is the data of one file. It has one writer, and any number of readers.
type content struct {
	space *space
	// references counts the names and the open files. The extents are freed after the last one.
	references atomic.Int32

	// mu guards the fields below.
	mu      sync.Mutex
	extents []int64
	size    int64
}

func (c *content) retain() *content {
	c.references.Add(1)
	return c
}

func (c *content) release() {
	if c.references.Add(-1) == 0 {
		extents, _ := c.layout()
		c.space.giveBack(extents)
	}
}

// layout returns the extents and the size. They stay valid, because a content only grows.
func (c *content) layout() (extents []int64, size int64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.extents, c.size
}

func (c *content) append(p []byte) (written int, err error) {
	extents, size := c.layout()
	for written < len(p) && err == nil {
		if size == int64(len(extents))*extentBytes {
			extents = append(extents, c.space.allocate())
		}
		within, n := size%extentBytes, 0
		n, err = c.space.file.WriteAt(p[written:min(len(p), written+int(extentBytes-within))], extents[size/extentBytes]+within)
		written += n
		size += int64(n)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.extents, c.size = extents, size
	return written, err
}

func (c *content) readAt(p []byte, offset int64) (read int, err error) {
	if offset < 0 {
		return 0, os.ErrInvalid
	}
	extents, size := c.layout()
	for read < len(p) && err == nil {
		if offset >= size {
			return read, io.EOF
		}
		within, n := offset%extentBytes, 0
		length := min(int64(len(p)-read), extentBytes-within, size-offset)
		n, err = c.space.file.ReadAt(p[read:][:length], extents[offset/extentBytes]+within)
		read += n
		offset += int64(n)
	}
	return read, err
}

// file is an open file of an FS.
type file struct {
	// File is the empty file in memory that has the name.
	vfs.File
	content *content
	// offset is where Read continues.
	offset int64
	// isClosed keeps a closed file away from extents that another file may have by now.
	isClosed atomic.Bool
}

func (f *file) Write(p []byte) (int, error) {
	if f.isClosed.Load() {
		return 0, os.ErrClosed
	}
	return f.content.append(p)
}

func (f *file) WriteAt([]byte, int64) (int, error) { return 0, errors.ErrUnsupported }

func (f *file) ReadAt(p []byte, offset int64) (int, error) {
	if f.isClosed.Load() {
		return 0, os.ErrClosed
	}
	return f.content.readAt(p, offset)
}

func (f *file) Read(p []byte) (int, error) {
	n, err := f.ReadAt(p, f.offset)
	f.offset += int64(n)
	if n > 0 && errors.Is(err, io.EOF) {
		err = nil
	}
	return n, err
}

func (f *file) Stat() (vfs.FileInfo, error) {
	if f.isClosed.Load() {
		return nil, os.ErrClosed
	}
	info, err := f.File.Stat()
	_, size := f.content.layout()
	return sizedInfo{info, size}, err
}

func (f *file) Close() error {
	if f.isClosed.Swap(true) {
		return os.ErrClosed
	}
	f.content.release()
	return f.File.Close()
}

type sizedInfo struct {
	vfs.FileInfo
	size int64
}

func (i sizedInfo) Size() int64 { return i.size }
