package diskspace

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"math/rand/v2"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/flotilla-kv/flotilla/internal/storage/disk"
	"github.com/flotilla-kv/flotilla/internal/testkit/bubble"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/logstore"
	"github.com/flotilla-kv/flotilla/raft/statestore"
)

// fixedSpaceFS is a file system that reports the given amount of free space.
type fixedSpaceFS struct {
	vfs.FS
	free uint64
}

func (d *fixedSpaceFS) GetDiskUsage(string) (vfs.DiskUsage, error) {
	return vfs.DiskUsage{AvailBytes: d.free, TotalBytes: 100 << 30}, nil
}

// TestReclaimWhileTheLogWaits checks that the space of deleted data is reclaimed while the
// log is blocked. The log may be blocked because it needs that space.
func TestReclaimWhileTheLogWaits(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		fs, quiet := &fixedSpaceFS{vfs.NewMem(), 400 << 20}, slog.New(slog.DiscardHandler)
		fatal := func(err error) { t.Errorf("a store has stopped: %v", err) }
		log, err := logstore.Open(logstore.Options{Dir: "log", FS: fs, Logger: quiet, OnFatal: fatal})
		if err != nil {
			t.Fatal(err)
		}
		states, err := statestore.Open(statestore.Options{Dir: "state", FS: fs, Logger: quiet, OnFatal: fatal})
		if err != nil {
			t.Fatal(err)
		}
		d := &Disk{space: disk.NewSpace(fs, "", quiet), reclaimBallast: disk.NewBallast(fs, "", "spare")}
		ctx, cancel := context.WithCancel(t.Context())

		r := states.Replica(raft.ReplicaKey{Group: 2, Replica: 1})
		// The value is random, so that it cannot be compressed.
		value := make([]byte, 1<<20)
		rand.NewChaCha8([32]byte{}).Read(value)
		for i, change := range []func(*statestore.Batch){
			func(b *statestore.Batch) { b.Set([]byte("k"), value) },
			func(b *statestore.Batch) { b.Delete([]byte("k")) },
		} {
			b := r.NewBatch()
			change(b)
			b.SetApplied(raft.Index(i+1), 1, raft.Membership{Epoch: 1, Voters: []raft.Member{{Replica: 1, Node: 1}}})
			if err := b.Commit(); err != nil {
				t.Fatal(err)
			}
			if err := states.Flush(); err != nil {
				t.Fatal(err)
			}
		}
		before := tableBytes(t, fs)

		unblock := make(chan struct{})
		log.Append(nil, func(error) { <-unblock })
		go d.Reclaim(ctx, log, states, quiet)
		time.Sleep(time.Minute)
		synctest.Wait()
		if after := tableBytes(t, fs); before < 1<<20 || after > before/4 {
			t.Errorf("tables take %d bytes, and took %d before, want less than a quarter of at least 1 MiB", after, before)
		}
		close(unblock)
		cancel()
		for _, store := range []interface{ Close() error }{states, log} {
			if err := store.Close(); err != nil {
				t.Error(err)
			}
		}
	})
}

func TestASnapshotPinsTheFilesOfOtherGroups(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		must := func(err error) {
			t.Helper()
			if err != nil {
				t.Fatal(err)
			}
		}
		fs, quiet := vfs.NewMem(), slog.New(slog.DiscardHandler)
		states, err := statestore.Open(statestore.Options{Dir: "state", FS: fs, Logger: quiet, OnFatal: func(err error) { t.Error(err) }})
		must(err)
		defer func() { must(states.Close()) }()
		value := make([]byte, 1<<20)
		rand.NewChaCha8([32]byte{}).Read(value)
		sent, other := states.Replica(raft.ReplicaKey{Group: 2, Replica: 1}), states.Replica(raft.ReplicaKey{Group: 3, Replica: 1})
		write := func(r *statestore.Replica, index raft.Index) {
			b := r.NewBatch()
			b.Set([]byte("k"), value)
			b.SetApplied(index, 1, raft.Membership{Epoch: 1, Voters: []raft.Member{{Replica: 1, Node: 1}}})
			must(b.Commit())
			must(states.Flush())
		}
		want := func(free uint64, isTooMuch bool) {
			t.Helper()
			time.Sleep(time.Minute)
			d := &Disk{space: disk.NewSpace(&fixedSpaceFS{fs, free}, "", quiet)}
			if d.PinsTooMuch(states) != isTooMuch {
				t.Errorf("with %d bytes pinned and %d free, want PinsTooMuch to be %v", states.Stats().PinnedBytes, free, isTooMuch)
			}
		}
		write(sent, 1)
		write(other, 1)
		snapshot, err := sent.Snapshot()
		must(err)
		for i := range raft.Index(16) {
			write(other, i+2)
		}
		want(2<<20, true)
		want(1<<30, false)
		must(snapshot.Close())
		want(2<<20, false)
	})
}

// tableBytes returns the total size of the state store's tables and blob files.
func tableBytes(t *testing.T, fs vfs.FS) (bytes int64) {
	t.Helper()
	names, err := fs.List("state/pebble")
	if err != nil {
		t.Fatal(err)
	}
	for _, name := range names {
		if strings.HasSuffix(name, ".sst") || strings.HasSuffix(name, ".blob") {
			info, err := fs.Stat("state/pebble/" + name)
			if err != nil {
				t.Fatal(err)
			}
			bytes += info.Size()
		}
	}
	return bytes
}

// TestSnapshotsLeaveRoom checks that a node abandons a snapshot that is too large before
// the disk is full. It then refuses snapshots for a while, unless space becomes free.
func TestSnapshotsLeaveRoom(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		fs := &fixedSpaceFS{vfs.NewMem(), 400 << 20}
		tracker := &Disk{space: disk.NewSpace(fs, "", slog.New(slog.DiscardHandler))}
		attempt := func() (chunks int, err error) {
			err = tracker.installIfRoom(func(next func() ([]byte, error)) error {
				for {
					if _, err := next(); err != nil {
						return err
					}
				}
			}, func() ([]byte, error) {
				chunks++
				if chunks > 10 {
					return nil, io.EOF
				}
				fs.free -= 50 << 20
				tracker.space.Refresh(time.Now())
				return nil, nil
			})
			// The partial snapshot is deleted.
			fs.free = 400 << 20
			tracker.space.Refresh(time.Now())
			return chunks, err
		}
		if chunks, err := attempt(); chunks != 6 || !errors.Is(err, statestore.ErrNoRoom) {
			t.Errorf("the first snapshot ended after %d chunks with %v, want ErrNoRoom after 6", chunks, err)
		}
		if chunks, err := attempt(); chunks != 0 || !errors.Is(err, statestore.ErrNoRoom) {
			t.Errorf("the next snapshot ended after %d chunks with %v, want ErrNoRoom at once", chunks, err)
		}
		time.Sleep(snapshotPause)
		if chunks, _ := attempt(); chunks == 0 {
			t.Error("snapshots are still refused after the pause")
		}
		fs.free = 10 << 30
		tracker.space.Refresh(time.Now())
		if chunks, err := attempt(); chunks != 11 || err != io.EOF {
			t.Errorf("with room, the snapshot ended after %d chunks with %v, want EOF after 11", chunks, err)
		}
	})
}
