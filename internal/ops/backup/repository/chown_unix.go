//go:build unix

package repository

import (
	"os"
	"syscall"
)

// giveToOwner gives a file that root has created to the user who began the repository. Only its owner can read a file.
// So after "sudo flotilla take-over", the old primary's archive could otherwise not read that it has been replaced.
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
