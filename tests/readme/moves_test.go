//go:build process

package readme

import (
	"path/filepath"
	"strings"
	"testing"
)

// TestMovingData follows the steps of docs/moves.md.
func TestMovingData(t *testing.T) {
	commands := consoleCommands(t, filepath.Join(root, "docs/moves.md"))
	for i, c := range commands {
		showsError := len(c.shownOutput) > 0 && strings.HasPrefix(c.shownOutput[0], "flotilla: ")
		if strings.Contains(c.text, "wait") && !showsError {
			// The lines of progress depend on the speed of the machine, so they are compared only if the command fails.
			commands[i].text = c.text + " 2>progress || { cat progress; echo failed; }"
		}
	}
	followSteps(t, commands, nil)
}
