package arch

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

// pebbleInternals matches the uses of Pebble that depend on the format of its files, or on its internal state.
var pebbleInternals = regexp.MustCompile(`pebble/v2/(sstable/\w+|record|vfs/atomicfs)"|sstable\.(NewReader|Reader|Iterator)\b|DebugCurrentVersion`)

// TestOnlyPebblefilesUsesTheInternalsOfPebble checks that an upgrade of Pebble has to review only one package of the
// product. Tests and their tools may look into Pebble's files.
func TestOnlyPebblefilesUsesTheInternalsOfPebble(t *testing.T) {
	const owner = "raft/statestore/internal/pebblefiles"
	usesInOwner := 0
	eachFile(t, func(pkg, file string, _ []string) {
		if strings.HasSuffix(file, "_test.go") || strings.HasPrefix(pkg, "tests/") || strings.HasPrefix(pkg, "internal/testkit/") {
			return
		}
		source, err := os.ReadFile(filepath.Join("../..", file))
		if err != nil {
			t.Fatal(err)
		}
		switch use := pebbleInternals.Find(source); {
		case use == nil:
		case pkg == owner:
			usesInOwner++
		default:
			t.Errorf("%s uses %s: move that code to %s", file, use, owner)
		}
	})
	if usesInOwner == 0 {
		t.Errorf("found no use in %s: the check is probably broken", owner)
	}
}
