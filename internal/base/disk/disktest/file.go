package disktest

import (
	"bytes"
	"io"
	"maps"
	"math/rand/v2"
	"syscall"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// blockBytes is the unit in which content reaches the disk. Linux writes larger units,
// which would sometimes hide a missing write.
const blockBytes = 512

// inode is the content of a file.
type inode struct {
	// cache is the content that processes read.
	cache []byte
	// disk is the content that survives a power failure.
	disk []byte
	// dirty holds the blocks that the next sync writes.
	dirty map[int]bool
}

func (i *inode) clone() *inode {
	return &inode{cache: bytes.Clone(i.cache), disk: bytes.Clone(i.disk), dirty: maps.Clone(i.dirty)}
}

func (i *inode) writeAt(p []byte, at int) {
	if len(p) == 0 {
		return
	}
	if grow := at + len(p) - len(i.cache); grow > 0 {
		i.cache = append(i.cache, make([]byte, grow)...)
	}
	copy(i.cache[at:], p)
	for block := at / blockBytes; block*blockBytes < at+len(p); block++ {
		i.dirty[block] = true
	}
}

// writeSome writes each dirty block with the given probability in percent. All blocks are
// clean after that.
func (i *inode) writeSome(rng *rand.Rand, percent int) {
	for block := range len(i.cache)/blockBytes + 1 {
		if i.dirty[block] && (percent == 100 || rng.IntN(100) < percent) {
			i.disk = copyBlock(i.disk, i.cache, block)
		}
	}
	clear(i.dirty)
}

// evict drops each clean block from the page cache with the given probability in percent.
func (i *inode) evict(rng *rand.Rand, percent int) {
	if percent == 100 && len(i.dirty) == 0 {
		i.cache = bytes.Clone(i.disk)
		return
	}
	for block := range len(i.cache)/blockBytes + 1 {
		if !i.dirty[block] && rng.IntN(100) < percent {
			i.cache = copyBlock(i.cache, i.disk, block)
		}
	}
}

// copyBlock copies a block. Bytes beyond the end of the source are zero.
func copyBlock(to, from []byte, block int) []byte {
	content := make([]byte, blockBytes)
	at := block * blockBytes
	size := copy(content, from[min(at, len(from)):])
	if grow := at + size - len(to); grow > 0 {
		to = append(to, make([]byte, grow)...)
	}
	copy(to[min(at, len(to)):], content)
	return to
}

// file is an open file.
type file struct {
	vfs.File
	fs    *FS
	name  string
	inode *inode
	at    int
}

func (f *file) Read(p []byte) (int, error) {
	n, err := f.ReadAt(p, int64(f.at))
	f.at += n
	if n > 0 {
		err = nil
	}
	return n, err
}

func (f *file) ReadAt(p []byte, at int64) (int, error) {
	f.fs.mu.Lock()
	defer f.fs.mu.Unlock()
	n := copy(p, f.inode.cache[min(int(at), len(f.inode.cache)):])
	if n < len(p) {
		return n, io.EOF
	}
	return n, nil
}

func (f *file) Write(p []byte) (int, error) {
	n, err := f.WriteAt(p, int64(f.at))
	f.at += n
	return n, err
}

func (f *file) WriteAt(p []byte, at int64) (int, error) {
	f.fs.mu.Lock()
	defer f.fs.mu.Unlock()
	f.inode.writeAt(p, int(at))
	return len(p), nil
}

func (f *file) Sync() error {
	f.fs.mu.Lock()
	defer f.fs.mu.Unlock()
	if f.fs.mustFail(f.name) {
		f.inode.writeSome(f.fs.rng, f.fs.rng.IntN(100))
		return syscall.EIO
	}
	f.inode.writeSome(f.fs.rng, 100)
	return nil
}

func (f *file) SyncData() error { return f.Sync() }

func (f *file) Stat() (vfs.FileInfo, error) {
	info, err := f.File.Stat()
	f.fs.mu.Lock()
	defer f.fs.mu.Unlock()
	return sized{info, int64(len(f.inode.cache))}, err
}

// sized is a FileInfo with the right size.
type sized struct {
	vfs.FileInfo
	size int64
}

func (s sized) Size() int64 { return s.size }

// Stat implements vfs.FS.
func (fs *FS) Stat(name string) (vfs.FileInfo, error) {
	info, err := fs.FS.Stat(name)
	if err != nil || info.IsDir() {
		return info, err
	}
	fs.mu.Lock()
	defer fs.mu.Unlock()
	if i := fs.files[clean(name)]; i != nil {
		return sized{info, int64(len(i.cache))}, nil
	}
	return info, nil
}
