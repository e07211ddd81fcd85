//go:build !linux

package statestore

import "github.com/cockroachdb/pebble/v2/vfs"

// dropCachedPages does nothing on this system.
func dropCachedPages(vfs.File) {}
