package resp

import (
	"testing"

	"github.com/flotilla-kv/flotilla/internal/keys/catalog"
)

// TestEveryCommandIsInTheCatalog is needed because ACL rules know a command only by its entry in the catalog.
func TestEveryCommandIsInTheCatalog(t *testing.T) {
	table := newCommandTable()
	for _, table := range []*commandTable{table, table.forFinder()} {
		table.forEach(func(c *command) {
			if c.entry == nil || c.entry != catalog.ByName(c.Name) || c.entry.Arity != c.Arity {
				t.Errorf("%s has no entry, or that of another command", c.Name)
			}
		})
	}
}
