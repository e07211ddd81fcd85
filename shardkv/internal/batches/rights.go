package batches

import (
	"crypto/sha256"
	"slices"

	"github.com/flotilla-kv/flotilla/internal/keys/access"
	"github.com/flotilla-kv/flotilla/internal/keys/reply"
	"github.com/flotilla-kv/flotilla/internal/protocol/limits"
)

// runAsUser runs a command with the current rights of its user. It appends any denied accesses to *denials.
func (x *Interpreter) runAsUser(env *Env, c *Command, denials *[]access.RefusalInContext) (r reply.Reply, mustUndo bool) {
	if r, ok := runForOwner(env, c); ok {
		return r, false
	}
	if c.User == "" {
		return x.runWithReceipt(env, c)
	}
	rights := &access.Checker{User: x.Users.Table().UserOrNobody(c.User)}
	env.Rights = rights
	env.Space.Guard(rights)
	defer func() {
		env.Rights = nil
		env.Space.Guard(nil)
		*denials = append(*denials, rights.Refusals...)
	}()
	// commands.Run checks the rights for all other commands.
	if c.Once != nil || c.isScript() {
		if errorText := rights.Begin(c.Database, c.Args); errorText != "" {
			return reply.Error(errorText), false
		}
		rights.InScript = c.isScript()
	}
	return x.runWithReceipt(env, c)
}

// digestOf returns the digest that identifies a command in its receipt, the stored reply to a ONCE command. It
// includes the user, because that reply may reveal keys that another user must not read.
func digestOf(c *Command) []byte {
	if c.User == "" {
		return c.Once.Digest
	}
	sum := sha256.Sum256(slices.Concat(c.Once.Digest, []byte(c.User)))
	return sum[:limits.OnceDigestBytes]
}
