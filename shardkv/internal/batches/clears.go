package batches

import (
	"cmp"
	"slices"

	"github.com/flotilla-kv/flotilla/internal/keys/clears"
)

// Sender is the client of a command, for the record of a clear.
type Sender struct{ User, Host string }

// noteCleared remembers the ranges that a command has just deleted.
func (p *Program) noteCleared(env *Env, c *Command) {
	for _, r := range takeCleared(env, c) {
		// A command has a Sender only if a node has passed it on.
		sender := cmp.Or(c.Sender, &Sender{User: c.User})
		if s := (clears.Source{User: sender.User, Host: sender.Host, Range: r}); !slices.Contains(p.cleared, s) {
			p.cleared = append(p.cleared, s)
		}
	}
}

// Cleared returns the ranges that the program deletes if its last run is committed. It is empty if that changes no key.
func (p *Program) Cleared() []clears.Source {
	if len(p.changes) == 0 {
		return nil
	}
	return p.cleared
}
