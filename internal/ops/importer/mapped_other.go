//go:build !unix

package importer

import (
	"io"
	"os"
)

func mapFile(f *os.File, size int64) ([]byte, error) {
	return io.ReadAll(io.NewSectionReader(f, 0, size))
}

func unmapFile([]byte) {}
