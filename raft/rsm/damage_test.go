package rsm

import (
	"bytes"
	"errors"
	"io"
	"strings"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/flotilla-kv/flotilla/internal/testkit/bitrot"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/raft"
)

func blobOf(key string) []byte { return bitrot.Value(key, 64<<10) }

// blobs is a state machine that adds two commands to the state machine counters. "put KEY" stores a value that fills a
// block, and "get KEY" returns it.
func blobs(s *State, command []byte) ([]byte, error) {
	switch verb, key, _ := strings.Cut(string(command), " "); verb {
	case "put":
		s.Set(key, blobOf(key))
		return nil, nil
	case "get":
		value, _ := s.Get(key)
		return value, nil
	}
	return counters(s, command)
}

// startWithBlobs starts the founders, writes the blobs "a" to "e", and flushes them to table files.
func (w *world) startWithBlobs() {
	w.applyFuncs = map[raft.NodeID]ApplyFunc{1: blobs, 2: blobs, 3: blobs}
	w.startAndMeet()
	for _, key := range "abcde" {
		_, err := w.groupAt(1).Propose(w.timeout(callMax), []byte("put "+string(key)))
		w.must(err)
	}
	for _, node := range w.founders {
		w.wantRead(node, 1)
		w.must(w.node(node).stores.states.Flush())
	}
}

// flipBit flips a bit at the first occurrence of the given text in each file of a directory.
func (w *world) flipBit(node raft.NodeID, dir string, text []byte) {
	w.t.Helper()
	fs := w.node(node).disk
	names, err := fs.List(dir)
	w.must(err)
	found := false
	for _, name := range names {
		file, err := fs.OpenReadWrite(dir+"/"+name, vfs.WriteCategoryUnspecified)
		w.must(err)
		content, _ := io.ReadAll(file) // Ignore the error, because name may be a directory.
		if offset := bytes.Index(content, text); offset >= 0 {
			found = true
			_, err = file.WriteAt([]byte{content[offset] ^ 1}, int64(offset))
		}
		w.must(errors.Join(err, file.Sync(), file.Close()))
	}
	if !found {
		w.t.Fatalf("node %d does not have %q in %s", node, text, dir)
	}
}

func (w *world) flipBlob(node raft.NodeID, key string) {
	w.flipBit(node, "data/state/pebble", blobOf(key)[32:48])
}

func (w *world) readBlob(node raft.NodeID, key string) error {
	return w.groupAt(node).Read(w.timeout(callMax), func(v *View) error {
		if value, _ := v.Get(key); !bytes.Equal(value, blobOf(key)) {
			return errors.New("the value is wrong")
		}
		return nil
	})
}

func TestAFlippedBitIsRepaired(t *testing.T) {
	inWorld(t, 1 /* groups */, func(t *testing.T, w *world) {
		w.startWithBlobs()
		w.kill(3)
		w.flipBlob(3, "c")
		w.start(3)
		_, err := w.groupAt(3).Propose(w.timeout(callMax), []byte("get c"))
		w.must(err)
		wait.WithinPromise(t, 2*callMax, func() error { return w.readBlob(3, "c") })
		w.wantAdd(3, 2)
		w.wantRead(3, 2)
	})
}

func TestFilesAreCheckedInTheBackground(t *testing.T) {
	inWorld(t, 1 /* groups */, func(t *testing.T, w *world) {
		w.founders = []raft.NodeID{1}
		w.applyFuncs = map[raft.NodeID]ApplyFunc{1: blobs}
		w.tune = func(_ raft.NodeID, o *Options) { o.checkFilesEvery = 10 * time.Second }
		w.start(1)
		_, err := w.groupAt(1).Propose(w.timeout(callMax), []byte("put c"))
		w.must(errors.Join(err, w.node(1).stores.states.Flush()))
		// Let the store finish the work that follows a flush. It could find the damage too.
		time.Sleep(time.Second)
		w.flipBlob(1, "c")
		w.wantProblem(1, 2*time.Minute, "is damaged")
	})
}
