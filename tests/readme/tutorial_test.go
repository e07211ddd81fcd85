//go:build process && long

package readme

import (
	"path/filepath"
	"testing"
)

// TestLongTutorial follows the steps of docs/tutorial.md.
func TestLongTutorial(t *testing.T) {
	followSteps(t, withoutProgress(consoleCommands(t, filepath.Join(root, "docs/tutorial.md"))), nil)
}
