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
)

// TestMigrationFromRedis migrates from a running Redis server to Flotilla, following the steps of docs/migrate.md.
func TestMigrationFromRedis(t *testing.T) {
	followSteps(t, migrationSteps(t, "From a running server", redistest.Start(t)), nil)
}

// TestMigrationToRedis migrates from Flotilla to a Redis server, following the section "Leave" of docs/migrate.md.
func TestMigrationToRedis(t *testing.T) {
	server := redistest.Start(t)
	followSteps(t, migrationSteps(t, "Leave", server), func(c command) {
		if c.text == "flotilla freeze" {
			wait.For(t, "the export is finished",
				func() bool { return server.Do(t, "EXISTS", "flotilla:export") == ":0\r\n" })
		}
	})
}

// migrationSteps returns the commands in one section of docs/migrate.md, with the Redis port replaced by that of
// server.
func migrationSteps(t *testing.T, heading string, server *redistest.Server) []command {
	_, port, _ := net.SplitHostPort(server.Addr)
	path := filepath.Join(root, "docs/migrate.md")
	page, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	textBefore, section, _ := strings.Cut(string(page), "\n## "+heading+"\n")
	section, _, _ = strings.Cut(section, "\n## ")
	sectionLine := strings.Count(textBefore, "\n")
	commands := slices.DeleteFunc(consoleCommands(t, path), func(c command) bool {
		return c.line < sectionLine || c.line > sectionLine+2+strings.Count(section, "\n")
	})
	for i, c := range commands {
		commands[i] = c.withEdit(strings.NewReplacer("6390", port).Replace)
	}
	return commands
}
