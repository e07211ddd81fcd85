//go:build unix

package importer

import (
	"os"
	"syscall"
)

// mapFile returns the content of a file without reading it into the heap.
func mapFile(f *os.File, size int64) ([]byte, error) {
	data, err := syscall.Mmap(int(f.Fd()), 0, int(size), syscall.PROT_READ, syscall.MAP_SHARED)
	return data, os.NewSyscallError("mmap", err)
}

// unmapFile releases the result of mapFile. Munmap fails only if nothing was mapped.
func unmapFile(data []byte) { _ = syscall.Munmap(data) }
