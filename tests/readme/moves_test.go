//go:build process

package readme

import (
	"path/filepath"
	"strings"
	"testing"
)

// TestMovingData follows the steps of docs/moves.md.
func TestMovingData(t *testing.T) {
	followSteps(t, withoutProgress(consoleCommands(t, filepath.Join(root, "docs/moves.md"))), nil)
}

// withoutProgress hides the lines of progress of the commands that wait. These lines depend on the speed of the machine, so
// they are compared only if the command fails.
func withoutProgress(commands []command) []command {
	for i, c := range commands {
		showsError := len(c.shownOutput) > 0 && strings.HasPrefix(c.shownOutput[0], "flotilla: ")
		if strings.Contains(c.text, "wait") && !showsError {
			commands[i].text = c.text + " 2>progress || { cat progress; echo failed; }"
		}
	}
	return commands
}
