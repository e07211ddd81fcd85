//go:build process

package readme

import (
	"path/filepath"
	"strings"
	"testing"
)

// TestUndoADelete follows the steps of docs/undo.md. Like a reader, it copies the time of the clear from flotilla events.
func TestUndoADelete(t *testing.T) {
	const shownTime = "2027-01-03T12:42:41.208Z"
	commands := consoleCommands(t, filepath.Join(root, "docs/undo.md"))
	for i := range commands {
		c := &commands[i]
		c.text = strings.ReplaceAll(c.text, shownTime, `$(flotilla events --people | awk '$5 == "clear" { print $2 }')`)
		for n, line := range c.shownOutput {
			c.shownOutput[n] = strings.ReplaceAll(line, shownTime, "…")
		}
	}
	followSteps(t, commands, nil)
}
