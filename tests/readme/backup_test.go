//go:build process

package readme

import (
	"path/filepath"
	"testing"
)

// TestBackupDrill runs the commands in docs/backup.md as an operator would, but with its own ports and directory.
func TestBackupDrill(t *testing.T) {
	commands := consoleCommands(t, filepath.Join(root, "docs/backup.md"))
	if len(commands) < 8 {
		t.Fatalf("found only %d commands", len(commands))
	}
	followSteps(t, commands, nil)
}
