package backupjob

import (
	"errors"
	"os"
	"path/filepath"
	"testing"
	"time"
)

// TestTempDir checks that TempDir removes the directories of killed commands, and nothing else.
func TestTempDir(t *testing.T) {
	parent := t.TempDir()
	hourAgo := time.Now().Add(-time.Hour)
	for _, file := range []string{tempPrefix + "killed/" + tempLock, tempPrefix + "2026/flotilla-backup.json", "other/" + tempLock} {
		file = filepath.Join(parent, file)
		if err := errors.Join(os.Mkdir(filepath.Dir(file), 0o700), os.WriteFile(file, nil, 0o600), os.Chtimes(file, hourAgo, hourAgo)); err != nil {
			t.Fatal(err)
		}
	}
	dirInUse, remove, err := TempDir(parent)
	if err != nil {
		t.Fatal(err)
	}
	lock := filepath.Join(filepath.Dir(dirInUse), tempLock)
	if err := os.Chtimes(lock, hourAgo, hourAgo); err != nil {
		t.Fatal(err)
	}
	_, removeOther, err := TempDir(parent)
	if err != nil {
		t.Fatal(err)
	}
	removeOther()
	// The table says whether each directory must still exist.
	for name, want := range map[string]bool{tempPrefix + "killed": false, tempPrefix + "2026": true, "other": true, filepath.Base(filepath.Dir(dirInUse)): true} {
		if _, err := os.Stat(filepath.Join(parent, name)); (err == nil) != want {
			t.Errorf("%s: got %v from Stat, want exists = %v", name, err, want)
		}
	}
	remove()
	if _, err := os.Stat(lock); err == nil {
		t.Error("the directory is still there after the command")
	}
}
