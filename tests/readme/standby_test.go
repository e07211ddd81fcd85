//go:build process

package readme

import (
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/redis/redistest"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/tests/internal/processes"
)

// TestASecondRegion follows the steps of docs/standby.md.
func TestASecondRegion(t *testing.T) {
	followSteps(t, consoleCommands(t, filepath.Join(root, "docs/standby.md")), nil)
}

// TestLeave follows the steps of the section Leave in docs/migrate.md.
func TestLeave(t *testing.T) {
	server := redistest.Start(t)
	_, port, _ := net.SplitHostPort(server.Addr)
	path := filepath.Join(root, "docs/migrate.md")
	page, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	before, section, _ := strings.Cut(string(page), "\n## Leave\n")
	section, _, _ = strings.Cut(section, "\n## ")
	from := strings.Count(before, "\n")
	commands := slices.DeleteFunc(consoleCommands(t, path), func(c command) bool {
		return c.line < from || c.line > from+2+strings.Count(section, "\n")
	})
	for i, c := range commands {
		commands[i] = c.edited(strings.NewReplacer("6390", port).Replace)
	}
	followSteps(t, commands, func(c command) {
		if c.text == "flotilla freeze" {
			wait.For(t, "the export is finished", func() bool {
				return server.Do(t, "EXISTS", "flotilla:export") == ":0\r\n"
			})
		}
	})
}

// followSteps runs commands with ports and a place of its own. after, if not nil, is called after each one.
func followSteps(t *testing.T, commands []command, after func(command)) {
	if len(commands) < 7 {
		t.Fatalf("found only %d commands", len(commands))
	}
	dir, ports := t.TempDir(), newPorts(t, devPort, 8000)
	if err := os.Symlink(processes.Product(t), filepath.Join(dir, "flotilla")); err != nil {
		t.Fatal(err)
	}
	at := ports.terminal(dir)
	at.env = append(at.env, "PATH="+dir+":"+os.Getenv("PATH"), "TMPDIR="+dir)
	for _, c := range commands {
		c = ports.translate(c).edited(strings.NewReplacer("/tmp/flotilla-place", filepath.Join(dir, "place")).Replace)
		if strings.HasPrefix(c.text, "flotilla dev") || c.isJob() {
			defer startServer(t, at, c)()
			continue
		}
		runCommand(t, at, c)
		if after != nil {
			after(c)
		}
	}
}

// isJob reports whether a command keeps running, but is no node.
func (c command) isJob() bool {
	jobs := []string{"flotilla backup archive ", "flotilla follow ", "flotilla export "}
	return slices.ContainsFunc(jobs, func(job string) bool { return strings.HasPrefix(c.text, job) })
}
