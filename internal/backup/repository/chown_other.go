//go:build !unix

package repository

import "os"

// giveToOwner does nothing, because this system has no Unix file owners.
func (dir) giveToOwner(*os.File) {}
