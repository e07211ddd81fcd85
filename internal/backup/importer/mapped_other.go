//go:build !unix

package importer

import (
	"io"
	"os"
)

// mapFile reads the content of a file into the heap, because this system has no mmap.
func mapFile(f *os.File, size int64) ([]byte, error) {
	return io.ReadAll(io.NewSectionReader(f, 0, size))
}

func unmapFile([]byte) {}
