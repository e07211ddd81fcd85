package batches

import (
	"crypto/sha256"
	"slices"

	"github.com/flotilla-kv/flotilla/internal/base/limits"
	"github.com/flotilla-kv/flotilla/internal/keys/access"
	"github.com/flotilla-kv/flotilla/internal/keys/reply"
)

// commandAs runs a command with the rights that its user has now. It adds what is refused to refused.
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
	if c.Once != nil || c.isScript() { // commands.Run checks all others
		if fault := rights.Begin(c.Database, c.Args); fault != "" {
			return reply.Error(fault), false
		}
		rights.InScript = c.isScript()
	}
	return x.commandOrOnce(env, c)
}

// digestOf is what a receipt keeps of its command. A reply may tell of keys that the command does not name, so it is only for the same user.
func digestOf(c *Command) []byte {
	if c.User == "" {
		return c.Once.Digest
	}
	sum := sha256.Sum256(slices.Concat(c.Once.Digest, []byte(c.User)))
	return sum[:limits.OnceDigestBytes]
}
