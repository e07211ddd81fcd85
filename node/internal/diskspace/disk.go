package diskspace

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/flotilla-kv/flotilla/internal/base/tick"
	"github.com/flotilla-kv/flotilla/internal/storage/datadir"
	"github.com/flotilla-kv/flotilla/internal/storage/disk"
	"github.com/flotilla-kv/flotilla/raft/statestore"
)

// Disk tracks the free space on this node's disk.
type Disk struct {
	dataDir string
	space   *disk.Space
	// ballast is a file that reserves disk space for the next start. A running node never uses it.
	ballast *disk.Ballast
	// reclaimBallast is released while the method Reclaim works on a full disk.
	reclaimBallast *disk.Ballast
	// snapshotRefusedAt is when a snapshot was last refused because the disk was full, or nil.
	snapshotRefusedAt atomic.Pointer[time.Time]
}

// Open restricts access to the data dir and checks its disk, before the stores open. If
// the disk is full, it releases the ballast, so that the node can start.
func Open(fs vfs.FS, dataDir string, logger *slog.Logger) *Disk {
	if err := disk.Protect(fs, dataDir, datadir.LogDir, datadir.StateDir); err != nil {
		logger.Warn("could not restrict access to the data dir", "error", err)
	}
	d := &Disk{
		dataDir:        dataDir,
		space:          disk.NewSpace(fs, dataDir, logger),
		ballast:        disk.NewBallast(fs, dataDir, datadir.Ballast),
		reclaimBallast: disk.NewBallast(fs, dataDir, datadir.DeletesBallast),
	}
	if d.space.Level() == disk.SpaceExhausted {
		d.ballast.Release()
	}
	return d
}

// Space returns the free space, and the file system that waits for it.
func (d *Disk) Space() *disk.Space { return d.space }

// Level returns how full the disk is.
func (d *Disk) Level() disk.Level { return d.space.Level() }

// The obsolete files that paused snapshots keep may take 1/pinnedDivisor of the free space.
const pinnedDivisor = 4

// PinsTooMuch reports whether open snapshots keep too many obsolete files of the state store from being deleted. It becomes
// true long before the disk is full. It is false if the free space is unknown.
func (d *Disk) PinsTooMuch(states *statestore.Store) bool {
	free, total := d.space.Size()
	return total > 0 && states.Stats().PinnedBytes > free/pinnedDivisor
}

// PinsCrowdOutWrites is like PinsTooMuch, but counts only the space that is left for new data.
func (d *Disk) PinsCrowdOutWrites(states *statestore.Store) bool {
	_, total := d.space.Size()
	free, reserve := d.space.Free()
	return total > 0 && states.Stats().PinnedBytes > (max(free, reserve)-reserve)/pinnedDivisor
}

// LacksRoom reports whether work that keeps old files of the state store should end as soon as it can.
func (d *Disk) LacksRoom(states *statestore.Store) bool {
	return d.Level() != disk.SpaceAmple || d.PinsTooMuch(states)
}

// StoresOpened is called when the stores are open. It refills the ballast for the next start, as
// far as there is space.
func (d *Disk) StoresOpened() {
	d.space.AllowWaiting()
	d.ballast.Fill()
	d.reclaimBallast.Fill()
}

// Watch checks the free space until ctx ends, and calls onLevel after each check.
func (d *Disk) Watch(ctx context.Context, onLevel func(disk.Level)) {
	// When the node stops, writers that wait for disk space must be released. This goroutine
	// cannot do that, because it may be waiting for a worker that is one of those writers.
	context.AfterFunc(ctx, d.space.Close)
	ticker := tick.New(disk.SpaceCheckInterval)
	defer ticker.Stop()
	for {
		select {
		case <-ticker.C:
			ticker.ScheduleNext()
		case <-ctx.Done():
			return
		}
		level := d.space.Refresh(time.Now())
		if level == disk.SpaceAmple {
			d.ballast.Fill()
			d.reclaimBallast.Fill()
		}
		onLevel(level)
	}
}

// snapshotPause is how long the node refuses snapshots after one did not fit on the disk.
// The leader resends a snapshot at once, so it would otherwise fill the disk again and
// again.
const snapshotPause = time.Minute

// installIfRoom installs a snapshot, and gives up when the disk is full.
func (d *Disk) installIfRoom(install func(nextChunk func() ([]byte, error)) error, nextChunk func() ([]byte, error)) error {
	if refusedAt := d.snapshotRefusedAt.Load(); refusedAt != nil && time.Since(*refusedAt) < snapshotPause && d.space.Level() != disk.SpaceAmple {
		return statestore.ErrNoRoom
	}
	err := install(func() ([]byte, error) {
		if d.space.Level() == disk.SpaceExhausted {
			return nil, statestore.ErrNoRoom
		}
		return nextChunk()
	})
	if errors.Is(err, statestore.ErrNoRoom) {
		now := time.Now()
		d.snapshotRefusedAt.Store(&now)
	}
	return err
}

// Warnings warns if the node's disk has little free space.
func (d *Disk) Warnings() []string {
	free, reserve := d.space.Free()
	freeText := fmt.Sprintf("%d MiB are free on the disk of %s", free>>20, d.dataDir)
	switch d.space.Level() {
	case disk.SpaceLow:
		return []string{fmt.Sprintf("%s, less than the reserve of %d MiB: groups with most of their nodes in this state refuse new data, reads and deletes still work", freeText, reserve>>20)}
	case disk.SpaceExhausted:
		return []string{freeText + ": the disk is full, and the node accepts no new data"}
	}
	return nil
}
