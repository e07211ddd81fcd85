package backupcmd

import (
	"testing"

	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/cli"
)

// TestAnArchiveTakesNothingOver checks that archive has no --take-over. With that flag, two services would keep
// taking the location from each other.
func TestAnArchiveTakesNothingOver(t *testing.T) {
	if newBackupArchiveCommand(new(cli.Globals)).Flags().Lookup("take-over") != nil {
		t.Error("archive has the flag --take-over, which belongs to create")
	}
}
