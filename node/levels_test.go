package node

import (
	"errors"
	"io"
	"log/slog"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"

	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/raft/logstore"
	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// formats returns the contents of both FORMAT files of a data dir, without surrounding white space.
func formats(t *testing.T, dir string) (log, state string) {
	t.Helper()
	read := func(store string) string {
		text, err := os.ReadFile(filepath.Join(dir, store, "FORMAT"))
		if err != nil {
			t.Fatal(err)
		}
		return strings.TrimSpace(string(text))
	}
	return read("log"), read("state")
}

// TestPreparedLevels prepares a running node for level 9. The node remembers that after a restart.
// If a crash has left only one store prepared, the next start prepares the other one.
func TestPreparedLevels(t *testing.T) {
	inWorld(t, func(t *testing.T, cl *world) {
		n := cl.add()
		dir := n.dir()
		if got, want := n.levels.Range(), (protocol.Range{Current: protocol.Highest, Oldest: protocol.Serving}); got != want {
			t.Errorf("a new node has levels %+v, want %+v", got, want)
		}
		if log, state := formats(t, dir); log != "flotilla logstore 8\n(0.8.0)" || state != "flotilla statestore 8\n(0.8.0)" {
			t.Errorf("a new node has the formats %q and %q, want level 8", log, state)
		}
		if err := n.levels.Prepare(protocol.Level9); err != nil {
			t.Fatal(err)
		}
		const log9, state9 = "flotilla logstore 9\n(0.9.0)", "flotilla statestore 9\n(0.9.0)"
		expectPrepared := func(when string) {
			t.Helper()
			if log, state := formats(t, dir); log != log9 || state != state9 || n.levels.Prepared() != protocol.Level9 {
				t.Errorf("%s: prepared for level %d, with the formats %q and %q", when, n.levels.Prepared(), log, state)
			}
		}
		expectPrepared("prepared")
		n.stop()
		n = cl.start(0)
		expectPrepared("restarted")
		for _, store := range []string{"log", "state"} {
			n.stop()
			if err := os.WriteFile(filepath.Join(dir, store, "FORMAT"), []byte("flotilla "+store+"store 1\n"), 0o600); err != nil {
				t.Fatal(err)
			}
			n = cl.start(0)
			expectPrepared("after a crash before " + store + " was prepared")
		}
	})
}

// TestANewerDataDirIsRefused checks that the error names the release to start, and does not
// claim that anything is damaged.
func TestANewerDataDirIsRefused(t *testing.T) {
	inWorld(t, func(t *testing.T, cl *world) {
		for _, store := range []string{"log", "state"} {
			n := cl.add()
			n.stop()
			dir := n.dir()
			if err := os.WriteFile(filepath.Join(dir, store, "FORMAT"), []byte("flotilla "+store+"store 10\n(0.10.0)\n"), 0o600); err != nil {
				t.Fatal(err)
			}
			_, err := cl.launch(n.index, cl.Options(n.index))
			if err == nil || !strings.HasSuffix(err.Error(), "was written by a newer version of flotilla (format 10, this version supports up to 9). The data is intact: start release 0.10.0 or a later one") {
				t.Errorf("with a newer format of %s: got %v, want an error that names the release", store, err)
			}
		}
	})
}

// TestABuildThatIsTooOldStops gives a node a map with a feature level that it does not support. The node
// exits with an error that says what to do, and leaves its files unchanged.
func TestABuildThatIsTooOldStops(t *testing.T) {
	inWorld(t, func(t *testing.T, cl *world) {
		n := cl.add()
		dir := n.dir()
		if n.followLevel(&shardmap.Map{Level: protocol.Highest + 1}) == nil {
			t.Error("the node follows a map of a level that it does not support")
		}
		const want = "the cluster uses feature level 10, but this version of flotilla supports only levels up to 9: start a newer version on this node"
		if err := cl.WaitFailure(0); err.Error() != want {
			t.Errorf("the node ends with %v", err)
		}
		if log, _ := formats(t, dir); log != "flotilla logstore 8\n(0.8.0)" {
			t.Errorf("the log has the format %q, want it unchanged", log)
		}
	})
}

// openTestLevels opens both stores on fs, and prepares them for the same feature level, as a starting node does.
func openTestLevels(t *testing.T, fs vfs.FS) *Node {
	t.Helper()
	quiet := slog.New(slog.DiscardHandler)
	fatal := func(err error) { t.Errorf("a store has stopped: %v", err) }
	n := new(Node)
	n.stores.cache = pebble.NewCache(1 << 20)
	var err error
	n.stores.log, err = logstore.Open(logstore.Options{Dir: "log", FS: fs, Logger: quiet, OnFatal: fatal, SegmentBytes: 64 << 10})
	if err != nil {
		t.Fatal(err)
	}
	n.stores.states, err = statestore.Open(statestore.Options{Dir: "state", FS: fs, Logger: quiet, OnFatal: fatal, Cache: n.stores.cache, MemTableBytes: 1})
	if err != nil {
		t.Fatal(err)
	}
	n.levels, err = n.stores.openLevels()
	if err != nil {
		t.Fatal(err)
	}
	return n
}

// crashImages takes an image of the disk before each operation on a FORMAT file or its directory, as a
// power failure would leave it.
type crashImages struct {
	disk        *vfs.MemFS
	mu          sync.Mutex // guards images
	images      []*vfs.MemFS
	isRecording atomic.Bool
}

func (*crashImages) String() string { return "crashes" }

func (c *crashImages) MaybeError(op errorfs.Op) error {
	if c.isRecording.Load() && (op.Path == "log" || op.Path == "state" || strings.Contains(op.Path, "FORMAT")) {
		c.take()
	}
	return nil
}

func (c *crashImages) take() {
	c.mu.Lock()
	defer c.mu.Unlock()
	// unsynced is the percentage of unsynced data that survives.
	for _, unsynced := range []int{0, 50, 100} {
		seed := uint64(len(c.images))
		c.images = append(c.images, c.disk.CrashClone(vfs.CrashCloneCfg{UnsyncedDataPercent: unsynced, RNG: rand.New(rand.NewPCG(seed, 0))}))
	}
}

// TestCrashWhilePreparing crashes a node at each step of preparing for level 2. After a
// restart both stores have the same level. Release 0.1.0 opens the log first, so the log
// must reach level 2 before the state store does. A level that Prepare has confirmed is
// never lost.
func TestCrashWhilePreparing(t *testing.T) {
	c := &crashImages{disk: vfs.NewCrashableMem()}
	n := openTestLevels(t, errorfs.Wrap(c.disk, c))
	c.isRecording.Store(true)
	if err := n.levels.Prepare(2); err != nil {
		t.Fatal(err)
	}
	imagesDuringPrepare := len(c.images)
	c.take()
	c.isRecording.Store(false)
	if err := n.stores.close(); err != nil {
		t.Error(err)
	}
	levelCounts := make(map[string]int)
	for i, image := range c.images {
		var formats [2]string
		for j, dir := range []string{"log", "state"} {
			f, err := image.Open(dir + "/FORMAT")
			if err != nil {
				t.Fatal(err)
			}
			text, err := io.ReadAll(f)
			err = errors.Join(err, f.Close())
			if err != nil {
				t.Fatal(err)
			}
			formats[j] = strings.Fields(string(text))[2]
		}
		levels := formats[0] + formats[1]
		levelCounts[levels]++
		losesConfirmedLevel := i >= imagesDuringPrepare && levels != "22"
		if levels == "12" || losesConfirmedLevel {
			t.Errorf("crash %d of %d leaves the log with level %s and the state with level %s", i, imagesDuringPrepare, formats[0], formats[1])
		}
		restarted := openTestLevels(t, image)
		log, state := restarted.stores.log.ForNode.Level(), restarted.stores.states.ForNode.Level()
		hasGoneBack := formats[0] == "2" && log != 2
		if log != state || restarted.levels.Prepared() != log || hasGoneBack {
			t.Errorf("crash %d: restarted with the levels %d and %d, prepared for %d", i, log, state, restarted.levels.Prepared())
		}
		if err := restarted.stores.close(); err != nil {
			t.Error(err)
		}
	}
	if levelCounts["11"] == 0 || levelCounts["21"] == 0 || levelCounts["22"] == 0 {
		t.Errorf("the crashes have left %v, want some before, between and after", levelCounts)
	}
}
