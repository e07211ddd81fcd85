package importer

import (
	"bufio"
	"bytes"
	"compress/gzip"
	"context"
	"errors"
	"fmt"
	"io"
	"os"

	"github.com/flotilla-kv/flotilla/internal/backup/aof"
	"github.com/flotilla-kv/flotilla/internal/redis/rdb"
)

const (
	gzipMagic = "\x1f\x8b"
	// magicBytes is the number of leading bytes that identify a file's format.
	magicBytes = 6
)

var errFormat = errors.New("not an RDB file or an AOF, either plain or compressed with gzip")

// file is the content of a file or a pipe, uncompressed and mapped into memory.
type file struct {
	name string
	data []byte
	// onDisk describes a regular file before it was read. It is nil for a pipe.
	onDisk os.FileInfo
}

// openFile maps a plain file. It copies pipes and compressed files to a temporary file, because an import reads its
// data more than once.
func (im *Import) openFile(ctx context.Context, path string) (_ *file, err error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	info, err := f.Stat()
	if err != nil {
		return nil, err
	}
	opened := &file{name: path}
	in := bufio.NewReader(f)
	if info.Mode().IsRegular() {
		opened.onDisk = info
	}
	if opened.onDisk != nil && !isGzip(in) {
		opened.data, err = mapWhole(f)
	} else {
		opened.data, err = im.unpack(ctx, in)
	}
	if err != nil {
		return nil, fmt.Errorf("%s: %w", path, err)
	}
	return opened, nil
}

func isGzip(in *bufio.Reader) bool {
	// An error can be ignored here, because the next read returns it again.
	magic, _ := in.Peek(len(gzipMagic))
	return bytes.HasPrefix(magic, []byte(gzipMagic))
}

// unpack copies data to a temporary file, decompressing it if necessary, and maps that file.
func (im *Import) unpack(ctx context.Context, in *bufio.Reader) ([]byte, error) {
	if isGzip(in) {
		decompressed, err := gzip.NewReader(in)
		if err != nil {
			return nil, fmt.Errorf("%w: %w", rdb.ErrDamaged, err)
		}
		in = bufio.NewReader(decompressed)
	}
	if magic, err := in.Peek(magicBytes); err == nil && !rdb.IsFile(magic) && !aof.IsLog(magic) {
		return nil, errFormat
	}
	temp, err := tempFile(im.options.TempDir)
	if err != nil {
		return nil, err
	}
	defer temp.Close()
	stop := context.AfterFunc(ctx, func() { temp.Close() })
	switch _, err := io.Copy(countedFile{temp, im}, in); {
	case !stop():
		return nil, ctx.Err()
	case errors.Is(err, errTemp):
		return nil, err
	case err != nil:
		return nil, fmt.Errorf("%w: %w", rdb.ErrDamaged, err)
	}
	return mapWhole(temp)
}

// mapWhole maps a regular file. The result stays valid after the file is closed.
func mapWhole(f *os.File) ([]byte, error) {
	info, err := f.Stat()
	if err != nil || info.Size() == 0 {
		return nil, err
	}
	return mapFile(f, info.Size())
}

// hasChanged reports whether the file has grown, shrunk or been removed since it was opened.
func (f *file) hasChanged() bool {
	if f.onDisk == nil {
		return false
	}
	info, err := os.Stat(f.name)
	return err != nil || info.Size() != f.onDisk.Size()
}
