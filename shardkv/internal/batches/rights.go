package batches

import (
	"crypto/sha256"
	"slices"

	"github.com/flotilla-kv/flotilla/internal/base/limits"
	"github.com/flotilla-kv/flotilla/internal/keys/access"
	"github.com/flotilla-kv/flotilla/internal/keys/reply"
)

// commandAs runs a command with the current rights of its user. It appends any denied accesses to *refused.
func (x *Interpreter) commandAs(env *Env, c *Command, refused *[]access.Refused) (r reply.Reply, undo bool) {
	if c.User == "" {
		return x.commandOrOnce(env, c)
	}
	rights := &access.Checker{User: x.Users.Table().UserOrNobody(c.User)}
	env.Rights = rights
	env.Space.Guard(rights)
	defer func() {
		env.Rights = nil
		env.Space.Guard(nil)
		*refused = append(*refused, rights.Refused...)
	}()
	// commands.Run checks the rights for all other commands.
	if c.Once != nil || c.isScript() {
		if fault := rights.Begin(c.Database, c.Args); fault != "" {
			return reply.Error(fault), false
		}
		rights.InScript = c.isScript()
	}
	return x.commandOrOnce(env, c)
}

// digestOf returns the digest that identifies a command in its ONCE receipt. It includes the user, because the stored
// reply may reveal keys that another user must not read.
func digestOf(c *Command) []byte {
	if c.User == "" {
		return c.Once.Digest
	}
	sum := sha256.Sum256(slices.Concat(c.Once.Digest, []byte(c.User)))
	return sum[:limits.OnceDigestBytes]
}
