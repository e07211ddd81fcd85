package disk

import "golang.org/x/sys/unix"

// isCached reports whether the page cache certainly has all data of a read. It does not wait, and may change p.
func isCached(fd uintptr, p []byte, offset int64) bool {
	n, err := unix.Preadv2(int(fd), [][]byte{p}, offset, unix.RWF_NOWAIT)
	return err == nil && n == len(p)
}
