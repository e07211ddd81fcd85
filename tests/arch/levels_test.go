package arch

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

// oldLevel matches the feature levels up to protocol.Serving.
var oldLevel = regexp.MustCompile(`\bLevel[1-8]\b`)

// readersOfOldData apply the entries or read the files of earlier releases, or test that.
const readersOfOldData part = `internal/protocol internal/storage/disk raft/statestore node/internal/recopy
	shardctrler/internal/topology shardkv/internal/machine shardkv/rebuild
	tests/upgrade tests/internal/releases tests/mutants tests/arch`

// TestOnlyReadersOfOldDataKnowOldLevels keeps branches for levels at which nothing serves out of all other code.
func TestOnlyReadersOfOldDataKnowOldLevels(t *testing.T) {
	allowedUses := 0
	eachFile(t, func(pkg, file string, _ []string) {
		source, err := os.ReadFile(filepath.Join("../..", file))
		if err != nil {
			t.Fatal(err)
		}
		switch use := oldLevel.Find(source); {
		case use == nil:
		case readersOfOldData.has(pkg):
			allowedUses++
		case !strings.HasSuffix(file, "_test.go"): // A test may make old data for the code that serves it.
			t.Errorf("%s uses %s: a cluster serves only at protocol.Serving or above", file, use)
		}
	})
	if allowedUses == 0 {
		t.Error("found no use of an old level: the check is probably broken")
	}
}
