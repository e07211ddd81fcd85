//go:build unix

package devcluster

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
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

func TestATemporaryDirIsKeptOnceAUserHasNamedAPathInIt(t *testing.T) {
	t.Setenv("TMPDIR", t.TempDir())
	link := filepath.Join(t.TempDir(), "link")
	for name, test := range map[string]struct {
		dataDir  func(temporary string) string
		wantKept bool
	}{
		"a node's directory": {func(dir string) string { return filepath.Join(dir, "node1") }, true},
		"a new directory":    {func(dir string) string { return filepath.Join(dir, "more", "node4") }, true},
		"a relative path":    {func(dir string) string { t.Chdir(dir); return "node1" }, true},
		"a symbolic link": {func(dir string) string {
			if err := os.Symlink(filepath.Join(dir, "node1"), link); err != nil {
				t.Fatal(err)
			}
			return link
		}, true},
		"a directory beside it": {func(dir string) string { return dir + "0" }, false},
	} {
		dir, remove, err := makeDataDir("")
		if err != nil {
			t.Fatal(err)
		}
		if err := errors.Join(os.Mkdir(filepath.Join(dir, "node1"), 0o700), KeepDataDir(test.dataDir(dir))); err != nil {
			t.Fatal(err)
		}
		remove()
		removeAbandonedDirs()
		if _, err := os.Stat(dir); (err == nil) != test.wantKept {
			t.Errorf("%s: %v; want the temporary directory kept: %v", name, err, test.wantKept)
		}
	}
}

func TestADataDirServesOneClusterAtATime(t *testing.T) {
	dir := t.TempDir()
	_, release, err := makeDataDir(dir)
	if err != nil {
		t.Fatal(err)
	}
	if _, _, err := makeDataDir(dir); err == nil || !strings.Contains(err.Error(), "in use by another flotilla dev") {
		t.Errorf("got %v, want a refusal of the second cluster", err)
	}
	release()
	if _, release, err = makeDataDir(dir); err != nil {
		t.Fatalf("after the end of the first cluster: %v", err)
	}
	release()
}
