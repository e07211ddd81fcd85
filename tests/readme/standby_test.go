//go:build process

package readme

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/flotilla-kv/flotilla/tests/internal/processes"
)

// TestASecondRegion follows the steps of docs/standby.md.
func TestASecondRegion(t *testing.T) {
	followSteps(t, consoleCommands(t, filepath.Join(root, "docs/standby.md")), nil)
}

// followSteps runs a page's commands with free ports and temporary directories. afterCommand, if not nil, is
// called after each command that does not keep running.
func followSteps(t *testing.T, commands []command, afterCommand func(command)) {
	if len(commands) < 7 {
		t.Fatalf("found only %d commands", len(commands))
	}
	dir, ports := t.TempDir(), newPorts(t, devPort, 8000)
	if err := os.Symlink(processes.ProductBinary(t), filepath.Join(dir, "flotilla")); err != nil {
		t.Fatal(err)
	}
	term := ports.terminal(dir)
	term.env = append(term.env, "PATH="+dir+":"+os.Getenv("PATH"), "TMPDIR="+dir)
	paths := strings.NewReplacer("/tmp/flotilla-archive", filepath.Join(dir, "place"), "/tmp/flotilla-node4", filepath.Join(dir, "node4"),
		"/tmp/flotilla-drill", filepath.Join(dir, "drill"))
	for _, c := range commands {
		c = ports.translate(c).withEdit(paths.Replace)
		if c.isDev() || strings.HasPrefix(c.text, "flotilla start ") || c.isJob() {
			defer startServer(t, term, c)()
			continue
		}
		runCommand(t, term, c)
		if afterCommand != nil {
			afterCommand(c)
		}
	}
}

// isJob reports whether a command keeps running but is not a node.
func (c command) isJob() bool {
	jobs := []string{"flotilla backup archive ", "flotilla follow ", "flotilla export ", "flotilla import redis:"}
	return slices.ContainsFunc(jobs, func(job string) bool { return strings.HasPrefix(c.text, job) })
}
