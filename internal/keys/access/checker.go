package access

import (
	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/internal/keys/catalog"
)

// Checker enforces a user's rights while commands run at the leader of a group. It implements commands.Rights and
// keyspace.Guard. It is not safe for concurrent use.
type Checker struct {
	User *User
	// InScript is true if the commands are called by a script.
	InScript bool
	// Refusals holds the first refusalsMax refusals.
	Refusals []RefusalInContext

	// call is the running command.
	call Call
	// argumentKeys is the set of keys in the arguments of call. It is built on first use.
	argumentKeys map[string]struct{}
}

// RefusalInContext is a refusal and where it occurred. Context is a constant such as ContextTopLevel.
type RefusalInContext struct {
	*Refusal
	Context string
}

// refusalsMax bounds Checker.Refusals, because a script can catch errors in a loop.
const refusalsMax = 8

func (c *Checker) refuse(r *Refusal) (errorReply string) {
	context, errorReply := ContextTopLevel, r.Reply()
	if c.InScript {
		context, errorReply = ContextScript, r.ScriptReply()
	}
	if len(c.Refusals) < refusalsMax {
		c.Refusals = append(c.Refusals, RefusalInContext{r, context})
	}
	return errorReply
}

// PermitArgs looks up the command in args and calls Permit. It refuses unknown commands, unless the user is
// unrestricted.
func (u *User) PermitArgs(db int, args [][]byte) (Call, *Refusal) {
	c := Call{Command: catalog.Find(args), Args: args, Database: db}
	if c.Command == nil && !u.unrestricted {
		return c, &Refusal{User: u.Name, Reason: ReasonCommand, Object: truncateName(args[0])}
	}
	return c, u.Permit(c)
}

// Begin checks the next command. It returns the error reply, or "" if the command may run.
func (c *Checker) Begin(db int, args [][]byte) (errorReply string) {
	call, r := c.User.PermitArgs(db, args)
	if r != nil {
		return c.refuse(r)
	}
	c.call = call
	c.argumentKeys = nil
	return ""
}

// Allows reports whether Begin would allow a command.
func (c *Checker) Allows(db int, args [][]byte) bool {
	_, r := c.User.PermitArgs(db, args)
	return r == nil
}

// Shows reports whether a key may appear in a listing, such as the reply of KEYS.
func (c *Checker) Shows(storedName []byte) bool { return c.mayUse(catalog.Read, storedName) }

// Open checks a key that the command is about to open. The user needs read access, unless the key is an argument that
// Begin has already checked. For example, LPUSH opens a list but needs only write access.
func (c *Checker) Open(storedName []byte) error {
	if c.mayUse(catalog.Read, storedName) {
		return nil
	}
	if c.mayUse(0, storedName) && c.isArgumentKey(storedName) {
		return nil
	}
	return c.refuseKey(catalog.Read, storedName)
}

// Change checks a key that the command is going to change.
func (c *Checker) Change(storedName []byte) error {
	if c.mayUse(catalog.Write, storedName) {
		return nil
	}
	return c.refuseKey(catalog.Write, storedName)
}

func (c *Checker) mayUse(use catalog.Use, storedName []byte) bool {
	db, name := keyname.Split(storedName)
	return c.User.May(use, db, name)
}

func (c *Checker) refuseKey(use catalog.Use, storedName []byte) error {
	_, name := keyname.Split(storedName)
	r := &Refusal{User: c.User.Name, Reason: ReasonKey, Object: truncateName(name), use: use}
	c.refuse(r)
	// The error omits the key's name, which may have been built from stored data.
	return redisError(r.Reply())
}

// isArgumentKey reports whether the key is among the arguments of the running command.
func (c *Checker) isArgumentKey(storedName []byte) bool {
	if c.argumentKeys == nil && c.call.Command != nil {
		c.argumentKeys = make(map[string]struct{})
		for _, k := range c.call.Command.AppendKeys(nil, c.call.Args) {
			c.argumentKeys[string(c.call.Args[k.At])] = struct{}{}
		}
		// These commands write to the key of their last STORE option, which Redis's key specifications can miss.
		if c.call.Command.Group == "geo" || c.call.Command.Name == "sort" {
			keyIndexes, _ := c.call.Command.KeysOf(c.call.Args)
			for _, argIndex := range keyIndexes {
				c.argumentKeys[string(c.call.Args[argIndex])] = struct{}{}
			}
		}
	}
	_, name := keyname.Split(storedName)
	_, ok := c.argumentKeys[string(name)]
	return ok
}
