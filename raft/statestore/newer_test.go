package statestore

import (
	"errors"
	"io"
	"strconv"
	"strings"
	"testing"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/atomicfs"

	"github.com/flotilla-kv/flotilla/internal/storage/disk"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/statestore/internal/pebblefiles"
)

// TestNewerVersionsAreNotTreatedAsDamage checks that an unknown version or flag is reported as coming
// from a newer release, not as damage.
func TestNewerVersionsAreNotTreatedAsDamage(t *testing.T) {
	applied := encodeApplied(appliedRecord{SnapshotMark: raft.SnapshotMark{Index: 3, Term: 2, Membership: fuzzMembership()}})
	applied[16] |= 2 * installedFlag // Byte 16 holds the flags. Set one that this version does not know.
	_, errApplied := decodeApplied(applied)
	errStream := newStreamReader().add([]byte{streamVersion + 1, 0}, nil)
	for name, err := range map[string]error{"applied record": errApplied, "snapshot stream": errStream} {
		if !errors.Is(err, raft.ErrNewerVersion) || strings.Contains(err.Error(), "bad") {
			t.Errorf("%s: got the error %v, want ErrNewerVersion and no mention of bad data", name, err)
		}
	}
}

// TestTableFormat checks that tables have the format that release 0.1.0 reads, at feature
// levels 1 and 2. A later version of Pebble must not change it.
func TestTableFormat(t *testing.T) {
	// A table of release 0.1.0 ends with this version and magic number.
	const releasedFooter = "\x07\x00\x00\x00\xf0\x9f\xaa\xb3\xf0\x9f\xaa\xb3"
	fs := vfs.NewMem()
	s := openTest(t, testOptions(t, fs))
	for level := uint32(1); level <= 2; level++ {
		if err := s.ForNode.Prepare(level); err != nil {
			t.Fatal(err)
		}
		put(t, s.Replica(key(2, uint64(level))), 5, "k=v")
		if err := s.Flush(); err != nil {
			t.Fatal(err)
		}
	}
	closeTest(t, s)
	names, err := fs.List("state/pebble")
	if err != nil {
		t.Fatal(err)
	}
	tableCount := 0
	for _, name := range names {
		if !strings.HasSuffix(name, ".sst") {
			continue
		}
		tableCount++
		f, err := fs.Open("state/pebble/" + name)
		if err != nil {
			t.Fatal(err)
		}
		text, err := io.ReadAll(f)
		err = errors.Join(err, f.Close())
		if err != nil {
			t.Fatal(err)
		}
		if end := string(text[max(0, len(text)-len(releasedFooter)):]); end != releasedFooter {
			t.Errorf("table %s ends with %q, want %q", name, end, releasedFooter)
		}
	}
	if tableCount < 2 {
		t.Errorf("the store has %d tables, want one for each feature level", tableCount)
	}
}

// TestPebbleFormat checks that the store writes the format that released versions write and
// read, even if the library has newer ones. A store with a newer format is refused as
// newer, not as damaged, and is not changed.
func TestPebbleFormat(t *testing.T) {
	// Released versions write this format, as commit 334dac6 did.
	const releasedFormat = 24
	fs := vfs.NewMem()
	o := testOptions(t, fs)
	closeTest(t, openTest(t, o))
	marker, text, err := atomicfs.LocateMarker(fs, "state/pebble", pebblefiles.FormatMarker)
	if err != nil {
		t.Fatal(err)
	}
	if format, err := strconv.Atoi(text); err != nil || format != releasedFormat {
		t.Errorf("the store has format %q, want %d", text, releasedFormat)
	}
	for _, newerFormat := range []int{releasedFormat + 1, int(pebble.FormatNewest) + 100} {
		if err := marker.Move(strconv.Itoa(newerFormat)); err != nil {
			t.Fatal(err)
		}
		_, err = Open(o)
		var formatErr *disk.FormatError
		var damagedErr *DamagedError
		if !errors.As(err, &formatErr) || formatErr.FoundVersion != newerFormat || errors.As(err, &damagedErr) {
			t.Errorf("Open of format %d returned %v, want a FormatError", newerFormat, err)
		}
		if text, err := atomicfs.ReadMarker(fs, "state/pebble", pebblefiles.FormatMarker); err != nil || text != strconv.Itoa(newerFormat) {
			t.Errorf("Open has changed the format marker from %d to %q (error: %v)", newerFormat, text, err)
		}
	}
	if err := errors.Join(marker.Move(strconv.Itoa(releasedFormat)), marker.Close()); err != nil {
		t.Fatal(err)
	}
	closeTest(t, openTest(t, o))
}
