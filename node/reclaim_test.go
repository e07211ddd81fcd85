package node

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

	"github.com/flotilla-kv/flotilla/internal/base/disk"
	"github.com/flotilla-kv/flotilla/internal/testkit/bubble"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/logstore"
	"github.com/flotilla-kv/flotilla/raft/statestore"
)

// nearlyFull is a file system that has as little room left as it says.
type nearlyFull struct {
	vfs.FS
	free uint64
}

func (d *nearlyFull) GetDiskUsage(string) (vfs.DiskUsage, error) {
	return vfs.DiskUsage{AvailBytes: d.free, TotalBytes: 100 << 30}, nil
}

// TestReclaimWhileTheLogWaits: the room of deleted data is given back though the log
// stands still, which may wait for just that.
func TestReclaimWhileTheLogWaits(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		fs, quiet := &nearlyFull{vfs.NewMem(), 400 << 20}, slog.New(slog.DiscardHandler)
		fatal := func(err error) { t.Errorf("a store has stopped: %v", err) }
		log, err := logstore.Open(logstore.Options{Dir: "log", FS: fs, Logger: quiet, OnFatal: fatal})
		if err != nil {
			t.Fatal(err)
		}
		states, err := statestore.Open(statestore.Options{Dir: "state", FS: fs, Logger: quiet, OnFatal: fatal})
		if err != nil {
			t.Fatal(err)
		}
		s := &stores{log: log, states: states}
		s.room = &room{space: disk.NewSpace(fs, "", quiet), spare: disk.NewBallast(fs, "", "spare")}
		ctx, end := context.WithCancel(t.Context())

		r := states.Replica(raft.ReplicaKey{Group: 2, Replica: 1})
		value := make([]byte, 1<<20) // that no compression makes smaller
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

		room := make(chan struct{})
		log.Append(nil, func(error) { <-room })
		go s.reclaim(ctx, quiet)
		time.Sleep(time.Minute)
		synctest.Wait()
		if after := tableBytes(t, fs); before < 1<<20 || after > before/4 {
			t.Errorf("tables take %d bytes, before it %d", after, before)
		}
		close(room)
		end()
		for _, store := range []interface{ Close() error }{states, log} {
			if err := store.Close(); err != nil {
				t.Error(err)
			}
		}
	})
}

// tableBytes is how large all tables of the state store are.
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

// TestSnapshotsLeaveRoom: a snapshot that is too large for the disk is given up before it
// is full, and not taken in again at once, unless there is room.
func TestSnapshotsLeaveRoom(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		fs := &nearlyFull{vfs.NewMem(), 400 << 20}
		r := &room{space: disk.NewSpace(fs, "", slog.New(slog.DiscardHandler))}
		attempt := func() (chunks int, err error) {
			err = r.takeSnapshot(func(next func() ([]byte, error)) error {
				for {
					if _, err := next(); err != nil {
						return err
					}
				}
			}, func() ([]byte, error) {
				if chunks++; chunks > 10 {
					return nil, io.EOF
				}
				fs.free -= 50 << 20
				r.space.Look(time.Now())
				return nil, nil
			})
			fs.free = 400 << 20 // what was written is deleted
			r.space.Look(time.Now())
			return chunks, err
		}
		if chunks, err := attempt(); chunks != 6 || !errors.Is(err, statestore.ErrNoRoom) {
			t.Errorf("the first ended after %d chunks: %v", chunks, err)
		}
		if chunks, err := attempt(); chunks != 0 || !errors.Is(err, statestore.ErrNoRoom) {
			t.Errorf("the next ended after %d chunks: %v", chunks, err)
		}
		time.Sleep(snapshotRest)
		if chunks, _ := attempt(); chunks == 0 {
			t.Error("none is taken in any more")
		}
		fs.free = 10 << 30
		r.space.Look(time.Now())
		if chunks, err := attempt(); chunks != 11 || err != io.EOF {
			t.Errorf("with room it ended after %d chunks: %v", chunks, err)
		}
	})
}
