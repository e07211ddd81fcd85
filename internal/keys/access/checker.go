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
	// Refused holds the first refusedMax refusals.
	Refused []Refused

	// call is the running command.
	call Call
	// argumentKeys is the set of keys in the arguments of call. It is built on first use.
	argumentKeys map[string]struct{}
}

// Refused is a refusal and where it occurred. Context is one of the constants in log.go, such as AtTop.
type Refused struct {
	*Refusal
	Context string
}

// refusedMax bounds Checker.Refused, because a script can catch errors in a loop.
const refusedMax = 8

func (p *Checker) refuse(r *Refusal) (errorReply string) {
	context, errorReply := AtTop, r.Reply()
	if p.InScript {
		context, errorReply = InScript, r.ScriptReply()
	}
	if len(p.Refused) < refusedMax {
		p.Refused = append(p.Refused, Refused{r, context})
	}
	return errorReply
}

// PermitArgs looks up the command in args and calls Permit. It refuses unknown commands, unless the user is
// unrestricted.
func (u *User) PermitArgs(db int, args [][]byte) (Call, *Refusal) {
	c := Call{Command: catalog.Find(args), Args: args, Database: db}
	if c.Command == nil && !u.unrestricted {
		return c, &Refusal{User: u.Name, Reason: ReasonCommand, Object: clip(args[0])}
	}
	return c, u.Permit(c)
}

// Begin checks the next command. It returns the error reply, or "" if the command may run.
func (p *Checker) Begin(db int, args [][]byte) (errorReply string) {
	call, r := p.User.PermitArgs(db, args)
	if r != nil {
		return p.refuse(r)
	}
	p.call = call
	p.argumentKeys = nil
	return ""
}

// Allows reports whether Begin would allow a command.
func (p *Checker) Allows(db int, args [][]byte) bool {
	_, r := p.User.PermitArgs(db, args)
	return r == nil
}

// Shows reports whether a key may appear in a listing, such as the reply of KEYS.
func (p *Checker) Shows(stored []byte) bool { return p.may(catalog.Read, stored) }

// Open checks a key that the command is about to open. The user needs read access, unless the key is an argument that
// Begin has already checked. For example, LPUSH opens a list but needs only write access.
func (p *Checker) Open(stored []byte) error {
	if p.may(catalog.Read, stored) || p.may(0, stored) && p.isArgumentKey(stored) {
		return nil
	}
	return p.refuseKey(catalog.Read, stored)
}

// Change checks a key that the command is going to change.
func (p *Checker) Change(stored []byte) error {
	if p.may(catalog.Write, stored) {
		return nil
	}
	return p.refuseKey(catalog.Write, stored)
}

func (p *Checker) may(use catalog.Use, stored []byte) bool {
	db, name := keyname.Split(stored)
	return p.User.May(use, db, name)
}

func (p *Checker) refuseKey(use catalog.Use, stored []byte) error {
	_, name := keyname.Split(stored)
	r := &Refusal{User: p.User.Name, Reason: ReasonKey, Object: clip(name), use: use}
	p.refuse(r)
	// The error omits the key's name, which may have been built from stored data.
	return redisError(r.Reply())
}

// isArgumentKey reports whether the key is among the arguments of the running command.
func (p *Checker) isArgumentKey(stored []byte) bool {
	if p.argumentKeys == nil && p.call.Command != nil {
		p.argumentKeys = make(map[string]struct{})
		for _, k := range p.call.Command.AppendKeys(nil, p.call.Args) {
			p.argumentKeys[string(p.call.Args[k.At])] = struct{}{}
		}
		// These commands write to the key of their last STORE option, which the key specifications can miss.
		if p.call.Command.Group == "geo" || p.call.Command.Name == "sort" {
			keyIndexes, _ := p.call.Command.KeysOf(p.call.Args)
			for _, argIndex := range keyIndexes {
				p.argumentKeys[string(p.call.Args[argIndex])] = struct{}{}
			}
		}
	}
	_, name := keyname.Split(stored)
	_, ok := p.argumentKeys[string(name)]
	return ok
}
