package statestore

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/internal/storage/filecheck"
)

func TestScrubRepairsTheFilesThatOpenNeeds(t *testing.T) {
	d := newDamageRig(t, protocol.Level5)
	for i, spoil := range []func(path string){
		func(path string) { d.flipByteOf(path, 10) },
		func(path string) { d.must(os.Remove(path)) },
	} {
		s := openTest(t, d.options)
		files := s.engine.(*pebbleEngine).filesForOpen()
		for _, f := range files {
			spoil(f.Path)
		}
		_, problems := d.checkFiles(d.files(s, 0 /* all groups */))
		if len(problems) != 3 || !problems[0].Repaired || !problems[1].Repaired || !problems[2].Repaired {
			t.Fatalf("the check found %v, want three repaired files", problems)
		}
		newReplica := key(uint64(5+i), 1)
		put(t, s.Replica(newReplica), 1, "k=v")
		d.must(s.Flush())
		d.expectScrub(s, 0 /* replicas */, 0 /* problems */)
		closeTest(t, s)

		s = openTest(t, d.options)
		if _, found, err := s.Replica(newReplica).Get([]byte("k")); !found || s.ForNode.Level() != protocol.Level5 {
			t.Errorf("a key that was written after the repair has found=%v (error: %v) at feature level %d, want true at level 5", found, err, s.ForNode.Level())
		}
		closeTest(t, s)
	}
}

func TestOpenKeepsTheTablesIfTheMarkerIsMissing(t *testing.T) {
	d := newDamageRig(t, protocol.Level5)
	dir := filepath.Join(d.options.Dir, "pebble")
	tables, _ := filepath.Glob(filepath.Join(dir, "*.sst"))
	markers, _ := filepath.Glob(filepath.Join(dir, "marker.manifest.*"))
	d.must(os.Remove(markers[0]))
	_, err := Open(d.options)
	if remaining, _ := filepath.Glob(filepath.Join(dir, "*.sst")); !errors.As(err, new(*DamagedError)) || !slices.Equal(remaining, tables) {
		t.Fatalf("Open returned %v and left %d of %d tables, want a DamagedError and all tables", err, len(remaining), len(tables))
	}
}

func TestOpenRefusesDamageWithinTheManifest(t *testing.T) {
	d := newDamageRig(t, protocol.Level5)
	s := openTest(t, d.options)
	manifest := func() filecheck.File { return s.engine.(*pebbleEngine).files.Mirrored()[0] }
	path := manifest().Path
	var recordOffsets []int
	for g := uint64(5); g < 8; g++ {
		recordOffsets = append(recordOffsets, int(manifest().Bytes))
		// Such a long key makes the manifest record span blocks.
		put(t, s.Replica(key(g, 1)), 1, strings.Repeat("k", 25_000)+"=v")
		d.must(s.Flush())
	}
	intact, err := os.ReadFile(path)
	d.must(err)
	dir := filepath.Dir(path)
	closeTest(t, s)
	tables, _ := filepath.Glob(filepath.Join(dir, "*.sst"))
	for _, offset := range []int{recordOffsets[0], recordOffsets[0] + 5, recordOffsets[1] + 100, recordOffsets[2] - 1} {
		d.flipByteOf(path, int64(offset))
		_, err := Open(d.options)
		if remaining, _ := filepath.Glob(filepath.Join(dir, "*.sst")); !errors.As(err, new(*DamagedError)) || !slices.Equal(remaining, tables) {
			t.Fatalf("with byte %d damaged, Open returned %v and left %d of %d tables, want a DamagedError and all tables", offset, err, len(remaining), len(tables))
		}
		d.flipByteOf(path, int64(offset))
	}

	// A crash can tear the last record, so the check must accept that.
	options, err := d.options.withDefaults()
	d.must(err)
	withZeroedSector := bytes.Clone(intact)
	clear(withZeroedSector[recordOffsets[2]:][:512])
	for _, torn := range [][]byte{intact[:recordOffsets[2]+3], intact[:len(intact)-1], withZeroedSector} {
		d.must(os.WriteFile(path, torn, 0o600))
		d.must(checkManifest(options, dir))
	}
}
