//go:build unix

package repository

import (
	"os"
	"syscall"
)

// giveToOwner transfers a file created by root to the user who created the repository. Files are readable only by their
// owner. Without this, the old primary's archive could not read the file in which "sudo flotilla take-over" records
// that a standby has replaced the primary.
func (d dir) giveToOwner(f *os.File) {
	if os.Geteuid() != 0 {
		return
	}
	info, err := d.root.Stat(formatFile)
	if err != nil {
		return
	}
	if owner, ok := info.Sys().(*syscall.Stat_t); ok && owner.Uid != 0 {
		_ = f.Chown(int(owner.Uid), int(owner.Gid)) // Some network shares have no owners.
	}
}
