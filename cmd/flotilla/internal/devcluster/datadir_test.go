//go:build unix

package devcluster

import (
	"errors"
	"os"
	"path/filepath"
	"testing"
)

func TestOnlyAbandonedTemporaryDirsAreDeleted(t *testing.T) {
	root := t.TempDir()
	t.Setenv("TMPDIR", root)
	open := func(dir string) string {
		path, remove, err := makeDataDir(dir)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(remove)
		return path
	}
	leave := func(name, file string) string {
		path := filepath.Join(root, name)
		if err := errors.Join(os.Mkdir(path, 0o700), os.WriteFile(filepath.Join(path, file), nil, 0o600)); err != nil {
			t.Fatal(err)
		}
		return path
	}
	inUse := open("")
	abandoned, err := os.MkdirTemp("", temporaryPrefix)
	if err := errors.Join(err, os.WriteFile(filepath.Join(abandoned, temporaryMark), nil, 0o600)); err != nil {
		t.Fatal(err)
	}
	adopted := open(leave(temporaryPrefix+"2", temporaryMark))
	unmarked := leave(temporaryPrefix+"3", recordFile)
	copied := leave("saved", temporaryMark)
	renamed := leave(temporaryPrefix+"1.saved", temporaryMark)
	open("")
	for path, wantKept := range map[string]bool{inUse: true, abandoned: false, adopted: true, unmarked: true, copied: true, renamed: true} {
		if _, err := os.Stat(path); (err == nil) != wantKept {
			t.Errorf("%s: %v; want it kept: %v", path, err, wantKept)
		}
	}
}
