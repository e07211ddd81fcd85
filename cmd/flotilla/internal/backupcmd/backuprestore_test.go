package backupcmd

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"github.com/spf13/cobra"
)

// TestRestoreChecksTempFirst checks that a restore with an unusable --temp fails before it contacts the cluster.
func TestRestoreChecksTempFirst(t *testing.T) {
	missing := filepath.Join(t.TempDir(), "missing")
	if err := restoreAll(new(cobra.Command), &RestorePoint{TempDir: missing}, nil /* repo */, "monday", nil /* plan */, nil /* nodes */, 1 /* bump */, nil /* users */); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("got %v, want an error that the directory does not exist", err)
	}
}
