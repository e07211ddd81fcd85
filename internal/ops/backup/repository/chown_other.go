//go:build !unix

package repository

import "os"

func (dir) giveToOwner(*os.File) {}
