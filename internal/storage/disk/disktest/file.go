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

func (i *inode) writeAt(p []byte, offset int) {
	if len(p) == 0 {
		return
	}
	if missingBytes := offset + len(p) - len(i.cache); missingBytes > 0 {
		i.cache = append(i.cache, make([]byte, missingBytes)...)
	}
	copy(i.cache[offset:], p)
	for block := offset / blockBytes; block*blockBytes < offset+len(p); block++ {
		i.dirty[block] = true
	}
}

// writeDirtyBlocks writes each dirty block with the given probability in percent. All blocks are
// clean after that.
func (i *inode) writeDirtyBlocks(rng *rand.Rand, percent int) {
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
	offset := block * blockBytes
	size := copy(content, from[min(offset, len(from)):])
	if missingBytes := offset + size - len(to); missingBytes > 0 {
		to = append(to, make([]byte, missingBytes)...)
	}
	copy(to[min(offset, len(to)):], content)
	return to
}

// file is an open file.
type file struct {
	vfs.File
	fs     *FS
	name   string
	inode  *inode
	offset int
}

func (f *file) Read(p []byte) (int, error) {
	n, err := f.ReadAt(p, int64(f.offset))
	f.offset += n
	if n > 0 {
		err = nil
	}
	return n, err
}

func (f *file) ReadAt(p []byte, offset int64) (int, error) {
	f.fs.mu.Lock()
	defer f.fs.mu.Unlock()
	n := copy(p, f.inode.cache[min(int(offset), len(f.inode.cache)):])
	if n < len(p) {
		return n, io.EOF
	}
	return n, nil
}

func (f *file) Write(p []byte) (int, error) {
	n, err := f.WriteAt(p, int64(f.offset))
	f.offset += n
	return n, err
}

func (f *file) WriteAt(p []byte, offset int64) (int, error) {
	f.fs.mu.Lock()
	defer f.fs.mu.Unlock()
	f.inode.writeAt(p, int(offset))
	return len(p), nil
}

func (f *file) Sync() error {
	f.fs.mu.Lock()
	defer f.fs.mu.Unlock()
	if f.fs.mustFail(f.name) {
		f.inode.writeDirtyBlocks(f.fs.rng, f.fs.rng.IntN(100))
		return syscall.EIO
	}
	f.inode.writeDirtyBlocks(f.fs.rng, 100)
	return nil
}

func (f *file) SyncData() error { return f.Sync() }

func (f *file) Stat() (vfs.FileInfo, error) {
	info, err := f.File.Stat()
	f.fs.mu.Lock()
	defer f.fs.mu.Unlock()
	return sizedFileInfo{info, int64(len(f.inode.cache))}, err
}

// sizedFileInfo is a FileInfo with the size of the inode's content. The file in the underlying vfs.FS is empty.
type sizedFileInfo struct {
	vfs.FileInfo
	size int64
}

func (s sizedFileInfo) Size() int64 { return s.size }

// Stat implements vfs.FS.
func (fs *FS) Stat(name string) (vfs.FileInfo, error) {
	info, err := fs.FS.Stat(name)
	if err != nil || info.IsDir() {
		return info, err
	}
	fs.mu.Lock()
	defer fs.mu.Unlock()
	if i := fs.files[clean(name)]; i != nil {
		return sizedFileInfo{info, int64(len(i.cache))}, nil
	}
	return info, nil
}
