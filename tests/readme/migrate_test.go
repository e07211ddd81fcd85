//go:build process

package readme

import (
	"net"
	"path/filepath"
	"strings"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/redis/redistest"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

// TestMigrationFromRedis migrates from a running Redis server to Flotilla, following the steps of docs/migrate.md.
func TestMigrationFromRedis(t *testing.T) {
	followSteps(t, migrationSteps(t, "docs/migrate.md", redistest.Start(t)), nil)
}

// TestMigrationToRedis migrates from Flotilla to a Redis server, following the steps of docs/export.md.
func TestMigrationToRedis(t *testing.T) {
	server := redistest.Start(t)
	followSteps(t, migrationSteps(t, "docs/export.md", server), func(c command) {
		if c.text == "flotilla freeze" {
			wait.For(t, "the export is finished",
				func() bool { return server.Do(t, "EXISTS", "flotilla:export") == ":0\r\n" })
		}
	})
}

// migrationSteps returns the commands of a page, with the Redis port replaced by that of server.
func migrationSteps(t *testing.T, page string, server *redistest.Server) []command {
	_, port, _ := net.SplitHostPort(server.Addr)
	commands := consoleCommands(t, filepath.Join(root, page))
	for i, c := range commands {
		commands[i] = c.withEdit(strings.NewReplacer("6390", port).Replace)
	}
	return commands
}
