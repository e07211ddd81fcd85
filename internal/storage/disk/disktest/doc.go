// Package disktest provides an in-memory file system whose disk fails as disks do under
// Linux.
//
// Linux keeps what a process has written in the page cache until a sync or the kernel writes it to the
// disk. If that fails, the sync returns an error once. After that the pages count as clean, although the
// disk does not have them (ext4, XFS). So the next process reads them, and its syncs succeed and write
// nothing. Later, when the kernel needs memory, it drops these pages, and the old content is back.
//
// An FS is what one process sees. AfterKill returns the FS for the next process on the same
// machine, and AfterPowerCut that of the machine after a power failure. Writes to the old
// FS do not affect the new one.
package disktest
