package statestore

import (
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/flotilla-kv/flotilla/raft"
)

// diskBlock is the unit in which a disk writes, loses or misplaces data.
const diskBlock = 512

// fileText returns a file's content, or nil if it does not exist.
func fileText(t *testing.T, fs vfs.FS, name string) []byte {
	t.Helper()
	file, err := fs.Open(name)
	if err != nil {
		return nil
	}
	defer file.Close()
	text, err := io.ReadAll(file)
	if err != nil {
		t.Fatal(err)
	}
	return text
}

// overwriteBlock replaces one block of a file.
func overwriteBlock(t *testing.T, fs vfs.FS, name string, blockNumber int, block []byte) {
	t.Helper()
	text := fileText(t, fs, name)
	copy(text[blockNumber*diskBlock:], block)
	file, err := fs.Create(name, vfs.WriteCategoryUnspecified)
	if err == nil {
		_, err = file.Write(text)
	}
	if err == nil {
		err = errors.Join(file.Sync(), file.Close())
	}
	if err != nil {
		t.Fatal(err)
	}
}

// TestMisplacedAndLostBlocks checks that a misdirected or lost write of a block never leads
// to a wrong result. These outcomes are allowed:
//   - The store does not open, or a read fails.
//   - The store does not need the block.
//   - The store has the complete state of an earlier flush. The log is then replayed from
//     there. If the log does not reach that far back, raft.New refuses to start.
func TestMisplacedAndLostBlocks(t *testing.T) {
	fs := vfs.NewCrashableMem()
	s := openTest(t, testOptions(t, fs))
	r := s.Replica(key(2, 1))
	rng := rand.New(rand.NewPCG(1, 41))
	// states holds the content for each applied index.
	states := []string{""}
	for index := range raft.Index(12) {
		var pairs []string
		for range 40 {
			n := rng.IntN(200)
			pairs = append(pairs, fmt.Sprintf("k%03d=%d of %d %s", n, n, index, strings.Repeat("v", 100+rng.IntN(300))))
		}
		put(t, r, index+1, pairs...)
		if err := s.Flush(); err != nil {
			t.Fatal(err)
		}
		states = append(states, content(t, r.NewIter(nil, nil)))
	}
	closeTest(t, s)

	names, err := fs.List("state/pebble")
	if err != nil {
		t.Fatal(err)
	}
	slices.Sort(names)
	var files []string
	for _, name := range names {
		name = "state/pebble/" + name
		if len(fileText(t, fs, name)) > 0 {
			files = append(files, name)
		}
	}
	outcomes := map[string]int{}
	for range 600 {
		targetFile, sourceFile := files[rng.IntN(len(files))], files[rng.IntN(len(files))]
		targetContent, sourceContent := fileText(t, fs, targetFile), fileText(t, fs, sourceFile)
		targetBlock, sourceBlock := rng.IntN((len(targetContent)+diskBlock-1)/diskBlock), rng.IntN((len(sourceContent)+diskBlock-1)/diskBlock)
		fault, block := "misplaced", sourceContent[sourceBlock*diskBlock:min((sourceBlock+1)*diskBlock, len(sourceContent))]
		if rng.IntN(3) == 0 {
			fault = "lost"
			block = make([]byte, diskBlock)
		}
		clone := afterPowerCut(fs)
		overwriteBlock(t, clone, targetFile, targetBlock, block)
		outcomes[fault+" "+readDamaged(t, clone, fmt.Sprintf("%s block %d of %s", fault, targetBlock, targetFile), states)]++
	}
	t.Logf("outcomes: %v", outcomes)
	if outcomes["misplaced noticed"] < 100 || outcomes["lost noticed"] < 50 {
		t.Errorf("outcomes: %v, want more noticed damage", outcomes)
	}
}

// readDamaged reads everything on a disk that may be damaged, and returns the outcome: "noticed" if the
// store reports an error, "earlier" if it has the state of an earlier flush, or "harmless". The test fails
// if it reads a state that was never written.
func readDamaged(t *testing.T, fs vfs.FS, description string, states []string) string {
	t.Helper()
	o := testOptions(t, fs)
	o.OnFatal = func(error) {}
	s, err := Open(o)
	if err != nil {
		return "noticed"
	}
	defer s.Close()
	r := s.Replica(key(2, 1))
	index, _, _, err := r.Applied()
	if err != nil {
		return "noticed"
	}
	iter := r.NewIter(nil, nil)
	var pairs []string
	for ok := iter.First(); ok; ok = iter.Next() {
		pairs = append(pairs, fmt.Sprintf("%s=%s", iter.Key(), iter.Value()))
	}
	if iter.Close() != nil {
		return "noticed"
	}
	if strings.Join(pairs, " ") != states[index] {
		t.Errorf("%s: the content differs from the state at index %d", description, index)
	}
	if int(index) < len(states)-1 {
		return "earlier"
	}
	return "harmless"
}
