//go:build process

package readme

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/flotilla-kv/flotilla/tests/internal/processes"
)

// TestBackupDrill runs the commands in docs/backup.md as an operator would, but with its own ports and directory.
func TestBackupDrill(t *testing.T) {
	commands := consoleCommands(t, filepath.Join(root, "docs/backup.md"))
	if len(commands) < 8 {
		t.Fatalf("found only %d commands", len(commands))
	}
	dir, ports := t.TempDir(), newPorts(t, devPort, 8000)
	if err := os.Symlink(processes.ProductBinary(t), filepath.Join(dir, "flotilla")); err != nil {
		t.Fatal(err)
	}
	term := ports.terminal(dir)
	term.env = append(term.env, "PATH="+dir+":"+os.Getenv("PATH"))
	paths := strings.NewReplacer("/tmp/flotilla-drill", filepath.Join(dir, "drill"))
	for _, c := range commands {
		c = ports.translate(c).withEdit(paths.Replace)
		if c.isDev() {
			defer startServer(t, term, c)()
			continue
		}
		runCommand(t, term, c)
	}
}
