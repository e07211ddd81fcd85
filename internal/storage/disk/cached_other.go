//go:build !linux

package disk

// isCached reports whether the page cache certainly has all data of a read. Only Linux can tell.
func isCached(uintptr, []byte, int64) bool { return false }
