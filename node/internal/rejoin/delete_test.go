package rejoin

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/storage/datadir"
)

// Two processes may see the mark at the same time. The slower one must not delete the data of the new node that the
// other has started.
func TestNothingIsDeletedWithoutTheMark(t *testing.T) {
	dir := t.TempDir()
	data := filepath.Join(dir, datadir.FindingsFile)
	if err := os.WriteFile(data, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	deleteAndCheck := func(want error) {
		t.Helper()
		if err := whileUnused(dir, func() error { return deleteIfMarked(dir) }); err != nil {
			t.Fatal(err)
		}
		if _, err := os.Stat(data); !errors.Is(err, want) {
			t.Fatalf("looking for the data returns %v, want %v", err, want)
		}
	}
	deleteAndCheck(nil)
	if err := markForDeletion(dir); err != nil {
		t.Fatal(err)
	}
	deleteAndCheck(os.ErrNotExist)
}
