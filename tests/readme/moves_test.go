//go:build process

package readme

import (
	"path/filepath"
	"testing"
)

// TestMovingData follows the steps of docs/moves.md.
func TestMovingData(t *testing.T) {
	followSteps(t, withoutProgress(consoleCommands(t, filepath.Join(root, "docs/moves.md"))), nil)
}
