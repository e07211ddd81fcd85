//go:build !linux

package filecheck

import "github.com/cockroachdb/pebble/v2/vfs"

// dropCachedPages does nothing on this system.
func dropCachedPages(vfs.File) {}
