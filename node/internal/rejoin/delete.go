package rejoin

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/flotilla-kv/flotilla/internal/storage/datadir"
	"github.com/flotilla-kv/flotilla/internal/storage/disk"
)

// DeleteData deletes a node's data, so that the next start in this data dir makes a new node. The
// node must not run, and the cluster must have removed it. If the process ends too early,
// FinishDeletion completes the deletion. Files that the node has not made stay.
func DeleteData(dataDir string) error {
	if err := datadir.OfNode().Check(vfs.Default, dataDir); err != nil {
		return err
	}
	return whileUnused(dataDir, func() error {
		if err := markForDeletion(dataDir); err != nil {
			return err
		}
		return deleteIfMarked(dataDir)
	})
}

// FinishDeletion completes an interrupted DeleteData. It ignores a failure to check for the
// mark, because opening the stores will then fail with a better error.
func FinishDeletion(dataDir string) error {
	if !datadir.IsBeingDeleted(vfs.Default, dataDir) {
		return nil
	}
	if err := whileUnused(dataDir, func() error { return deleteIfMarked(dataDir) }); err != nil {
		return fmt.Errorf("deleting the data of a node that was removed: %w", err)
	}
	return nil
}

// markForDeletion creates the mark, unless it exists. It does not overwrite another file of that name.
func markForDeletion(dataDir string) error {
	if datadir.IsBeingDeleted(vfs.Default, dataDir) {
		return nil
	}
	mark, err := os.OpenFile(filepath.Join(dataDir, datadir.DeletingMark), os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}
	return mark.Close()
}

// whileUnused calls the function work while no node can use the data dir. A node locks its log first, and
// releases it last.
func whileUnused(dataDir string, work func() error) error {
	claim, err := disk.ClaimDir(disk.Private(vfs.Default), filepath.Join(dataDir, datadir.LogDir), disk.LogStore)
	if err != nil {
		return err
	}
	return errors.Join(work(), claim.Close())
}

// deleteIfMarked deletes the stores and then the mark. If there is no mark, another process
// has finished the deletion, and the stores belong to a new node.
func deleteIfMarked(dataDir string) error {
	if !datadir.IsBeingDeleted(vfs.Default, dataDir) {
		return nil
	}
	// The mark must survive a power failure before anything is deleted, even if this process
	// has not written it.
	if err := disk.SyncDir(vfs.Default, dataDir); err != nil {
		return err
	}
	if err := datadir.DeleteNode(disk.Private(vfs.Default), dataDir); err != nil {
		return err
	}
	if err := os.Remove(filepath.Join(dataDir, datadir.DeletingMark)); err != nil {
		return err
	}
	return disk.SyncDir(vfs.Default, dataDir) // If the mark reappeared after a crash, the new node's data would be deleted.
}
