//go:build long

package rsm

import (
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"

	"github.com/flotilla-kv/flotilla/internal/storage/disk"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/raft"
)

// TestLongRows tests the faults that have no quick test; see docs/reference/raft-faults.md.
// Node 2 leads when a fault begins.
func TestLongRows(t *testing.T) {
	for name, row := range map[string]func(*testing.T, *world){
		"killed while starting": func(_ *testing.T, w *world) {
			w.startAndMeet()
			for i := range 20 {
				w.kill(2)
				w.start(2)
				time.Sleep(time.Duration(i*i) * 100 * time.Microsecond)
			}
			w.wantAdd(2, 2)
		},
		"the log hangs": func(t *testing.T, w *world) {
			released := make(chan struct{})
			defer close(released)
			w.startWithSyncHook(func() error { <-released; return nil })
			w.wantAddWithin(1, 20*time.Second, 2)
		},
		"a slow disk": func(_ *testing.T, w *world) {
			w.startWithSyncHook(func() error {
				time.Sleep(500 * time.Millisecond)
				return nil
			})
			for i := range 10 {
				w.wantAdd(1, 2+i)
			}
		},
		"a directory of another user": func(_ *testing.T, w *world) {
			o := w.options(1)
			o.fs = errorfs.Wrap(o.fs, errorfs.InjectorFunc(func(errorfs.Op) error { return syscall.EACCES }))
			w.wantStop(o, "permission denied")
		},
		"a leader that returns with a waiting read": func(t *testing.T, w *world) {
			w.startAndMeet()
			w.isolate(2)
			w.wantAdd(1, 2)
			time.AfterFunc(100*time.Millisecond, w.net.HealAll)
			w.wantRead(2, 2)
		},
		"gossip loses packets": func(_ *testing.T, w *world) {
			w.tune = func(node raft.NodeID, o *Options) {
				o.Peers = nil
				o.Addr = addrOf(node)
				o.GossipListen = ipOf(node) + ":7001"
				o.Join = []string{ipOf(1) + ":7001"}
			}
			w.startAndMeet()
			for _, from := range w.founders {
				for _, to := range w.founders {
					w.net.SetLossRate(ipOf(from), ipOf(to), 0.9)
				}
			}
			for i := range 60 {
				time.Sleep(time.Second)
				w.wantAddWithin(3, 100*time.Millisecond, 2+i)
			}
		},
		"an interrupted snapshot": func(t *testing.T, w *world) {
			w.tune = trimEarly
			w.startWithBlobs()
			time.Sleep(3 * time.Second)
			w.net.SetRateLimit(ipOf(2), ipOf(4), 16<<10)
			w.start(4)
			if err := w.groupAt(1).AddMember(w.timeout(2*time.Second), 4); err == nil {
				t.Fatal("the copy has ended too early for this test")
			}
			w.kill(4)
			w.net.SetRateLimit(ipOf(2), ipOf(4), 1<<30)
			w.start(4)
			w.must(w.groupAt(1).AddMember(w.timeout(time.Minute), 4))
			w.must(w.readBlob(4, "c"))
		},
		"a full disk": func(t *testing.T, w *world) {
			w.startWithSyncHook(func() error { return syscall.ENOSPC })
			w.wantAdd(1, 2)
			wantError(t, w.node(2).Err(), "no space")
		},
		"a cut log": func(_ *testing.T, w *world) {
			w.startAndMeet()
			time.Sleep(2 * stampEvery)
			w.kill(3)
			w.flipBit(3, "data/log/segments", []byte("add k"))
			w.start(3)
			w.wantRead(3, 1)
			time.Sleep(time.Second)
			w.kill(2)
			w.wantAdd(3, 2)
		},
		"lost votes": func(_ *testing.T, w *world) {
			w.startAndMeet()
			time.Sleep(2 * stampEvery)
			w.kill(3)
			w.flipBit(3, "data/log/segments", []byte("add k"))
			w.flipBit(3, "data/log", []byte("FLVO")) // This is the magic number of the file with the votes.
			w.wantStop(w.options(3), "votes")
		},
		"different records at all replicas": func(t *testing.T, w *world) {
			keys := map[raft.NodeID]string{1: "b", 2: "c", 3: "d"}
			w.restartWithFlips(keys)
			for node, key := range keys {
				wait.WithinPromise(t, time.Minute, func() error { return w.readBlob(node, key) })
			}
		},
		"the same record at all replicas": func(t *testing.T, w *world) {
			w.restartWithFlips(map[raft.NodeID]string{1: "c", 2: "c", 3: "c"})
			wantError(t, w.readBlob(1, "c"), "damaged")
			w.wantProblem(1, callMax, "is damaged")
			w.wantAddWithin(1, 20*time.Second, 2)
		},
		"a newer format": func(_ *testing.T, w *world) {
			w.start(1)
			w.kill(1)
			w.must(disk.WriteFile(w.node(1).disk, "data/state/FORMAT", []byte("flotilla statestore 99\n")))
			w.wantStop(w.options(1), "newer version")
		},
		"a directory of another program": func(_ *testing.T, w *world) {
			o := w.options(1)
			w.must(o.fs.MkdirAll("data/log", 0o700))
			w.must(disk.WriteFile(o.fs, "data/log/FORMAT", []byte("notes")))
			w.wantStop(o, "something else")
		},
		"a deaf leader": func(_ *testing.T, w *world) {
			w.startAndMeet()
			w.net.Cut(ipOf(1), ipOf(2))
			w.net.Cut(ipOf(3), ipOf(2))
			w.wantAdd(1, 2)
		},
		"one cut link": func(t *testing.T, w *world) {
			w.startAndMeet()
			w.net.Cut(ipOf(1), ipOf(2))
			w.net.Cut(ipOf(2), ipOf(1))
			w.wantAdd(3, 2)
			_, err := read(w.timeout(callMax), w.groupAt(1), "k")
			wantError(t, err, "no leader")
			w.net.HealAll()
			w.wantAddWithin(1, 2*callMax, 3)
		},
		"slow links": func(_ *testing.T, w *world) {
			for _, from := range w.founders {
				for _, to := range w.founders {
					w.net.SetDelay(ipOf(from), ipOf(to), 50*time.Millisecond)
				}
			}
			w.startAndMeet()
			w.kill(2)
			w.wantAdd(1, 2)
		},
		"a clock that was ahead": func(_ *testing.T, w *world) {
			w.startAndMeet()
			oldDisk := w.copyDisk(3)
			identity := &w.node(3).stores.identity
			identity.mu.Lock()
			w.must(identity.stampLocked(uint64(time.Now().Add(time.Hour).UnixNano())))
			identity.mu.Unlock()
			w.kill(3)
			w.start(3)
			w.wantAdd(3, 2)
			w.kill(3)
			w.swapDisk(3, oldDisk)
			w.wantStop(w.options(3), "older copy")
			w.start(3)
			w.wantAdd(3, 3)
		},
		"two of three have older copies": func(t *testing.T, w *world) {
			w.startAndMeet()
			for node, oldDisk := range map[raft.NodeID]*vfs.MemFS{1: w.copyDisk(1), 3: w.copyDisk(3)} {
				time.Sleep(2 * stampEvery)
				w.kill(node)
				w.swapDisk(node, oldDisk)
				w.wantStop(w.options(node), "older copy")
			}
			time.Sleep(callMax)
			w.start(1, 3)
			w.wantNoService(1, "has lost log entries")
			loss, err := w.groupAt(1).PlanRecovery(t.Context())
			w.must(err)
			w.must(w.groupAt(1).Recover(t.Context(), loss.Token))
			w.wantAdd(1, 2)
		},
	} {
		t.Run(name, func(t *testing.T) { inWorld(t, 1 /* groups */, row) })
	}
}

func (w *world) wantAddWithin(node raft.NodeID, limit time.Duration, want int) {
	w.t.Helper()
	if got, err := add(w.timeout(limit), w.groupAt(node), "k"); got != want || err != nil {
		w.t.Fatalf("add at node %d: got %d, %v, want %d", node, got, err, want)
	}
}

// startWithSyncHook starts the founders. From then on, each sync of the log at node 2 first calls the given function, and
// fails if that does.
func (w *world) startWithSyncHook(onSync func() error) {
	var isHookActive atomic.Bool
	w.tune = func(node raft.NodeID, o *Options) {
		o.fs = errorfs.Wrap(o.fs, errorfs.InjectorFunc(func(op errorfs.Op) error {
			if node == 2 && isHookActive.Load() && op.Kind == errorfs.OpFileSyncData && strings.Contains(op.Path, "segments") {
				return onSync()
			}
			return nil
		}))
	}
	w.startAndMeet()
	isHookActive.Store(true)
}

// restartWithFlips starts the founders and writes the blobs. It then restarts each node with a flipped bit in the blob
// that the map names for it.
func (w *world) restartWithFlips(keys map[raft.NodeID]string) {
	w.startWithBlobs()
	for node, key := range keys {
		w.kill(node)
		w.flipBlob(node, key)
	}
	w.start(w.founders...)
}
