package logstore

import (
	"bytes"
	"errors"
	"fmt"
	"math/rand/v2"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/flotilla-kv/flotilla/raft"
)

// blockBytes is the unit in which a disk writes, loses or misplaces data.
const blockBytes = 512

// overwriteBlock overwrites a block of a file.
func overwriteBlock(t *testing.T, fs vfs.FS, name string, block int, content []byte) {
	editFile(t, fs, name, func(data []byte) []byte {
		copy(data[block*blockBytes:], content)
		return data
	})
}

// blockOf returns a copy of a block, or nil if the file does not exist.
func blockOf(t *testing.T, fs vfs.FS, name string, block int) (content []byte) {
	if _, err := fs.Stat(name); err != nil {
		return nil
	}
	editFile(t, fs, name, func(data []byte) []byte {
		if end := (block + 1) * blockBytes; end <= len(data) {
			content = append(content, data[end-blockBytes:end]...)
		}
		return data
	})
	return content
}

// TestMisplacedAndLostBlocks simulates blocks that the disk wrote to the wrong location, or acknowledged but never
// wrote. Afterwards the log must be intact, or the replicas suspect, or the store must report damage.
func TestMisplacedAndLostBlocks(t *testing.T) {
	const entryCount = 60
	fs := vfs.NewCrashableMem()
	s := mustOpen(t, smallSegmentOptions(t, fs))
	if err := s.SetIdentity(Identity{Node: 7}); err != nil {
		t.Fatal(err)
	}
	id := replicaKey(2, 1)
	mustCreate(t, s, id)
	appendEntries(t, s, id, entryCount/2)
	earlierDisk := afterPowerCut(fs)
	appendEntries(t, s, id, entryCount/2)
	mustAppend(t, s, id, raft.Write{HardState: &raft.HardState{Term: 9, Vote: 1}})
	var names []string
	for _, seg := range s.files.used {
		names = append(names, seg.name)
	}
	blocks := int(s.files.used[0].size) / blockBytes
	mustClose(t, s)
	outcomes := map[string]int{}
	for seed := range uint64(400) {
		rng := rand.New(rand.NewPCG(seed, 41))
		name, block := names[rng.IntN(len(names))], rng.IntN(blocks)
		content, fault := blockOf(t, earlierDisk, name, block), "lost"
		if seed%2 == 0 {
			content = blockOf(t, fs, names[rng.IntN(len(names))], rng.IntN(blocks))
			fault = "misplaced"
		}
		if content == nil {
			content = make([]byte, blockBytes) // The file did not exist yet.
		}
		clone := afterPowerCut(fs)
		overwriteBlock(t, clone, name, block, content)
		outcomes[fault+" "+reopenAndRead(t, clone, id, entryCount)]++
	}
	t.Logf("outcomes: %v", outcomes)
	if outcomes["misplaced suspect"] < 20 || outcomes["lost suspect"] < 5 {
		t.Errorf("too few runs ended with a suspect replica: %v", outcomes)
	}
}

// reopenAndRead opens and reads a store on a disk that may be damaged. It
// returns how the damage was noticed: "refused" by Open, "lost" for lost
// votes, "read" for a failed read, or "suspect" for a suspect replica. It
// returns "nothing" if the log is intact.
func reopenAndRead(t *testing.T, fs vfs.FS, id raft.ReplicaKey, lastIndex raft.Index) string {
	t.Helper()
	o := smallSegmentOptions(t, fs)
	o.OnFatal = func(error) {}
	s, err := Open(o)
	var damaged *DamagedError
	if errors.As(err, &damaged) {
		return "refused"
	} else if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	state, err := s.Load(id)
	if errors.Is(err, ErrVotesLost) {
		return "lost"
	} else if err != nil {
		t.Fatal(err)
	}
	for index := state.First; index <= state.Last; index++ {
		got, err := s.Reader(id).Entries(index, index+1, 1<<20)
		if err != nil {
			return "read"
		}
		if want := fmt.Appendf(make([]byte, 1000), "%d of %v", index, id); !bytes.Equal(got[0].Data, want) {
			t.Fatalf("entry %d is read as %q", index, got[0].Data)
		}
	}
	switch {
	case state.Suspect:
		return "suspect"
	case state.Last != lastIndex || state.HardState.Term != 9:
		t.Fatalf("the log ends at %d in term %d, but the store reported no damage", state.Last, state.HardState.Term)
	}
	return "nothing"
}
