package access

import (
	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/internal/keys/catalog"
)

// Checker checks what a user's commands do at a leader. It implements commands.Rights and keyspace.Guard. Only one goroutine may use it.
type Checker struct {
	User     *User
	InScript bool // the commands are called by a script
	// Refused are the first refusals.
	Refused []Refused

	call  Call                // that runs
	named map[string]struct{} // its keys, as they are stored; nil until they are needed
}

// Refused is a refusal with its context.
type Refused struct {
	*Refusal
	Context string
}

// refusedMax bounds Checker.Refused, because a script can catch errors in a loop.
const refusedMax = 8

func (p *Checker) refuse(r *Refusal) (fault string) {
	context, fault := AtTop, r.Reply()
	if p.InScript {
		context, fault = InScript, r.ScriptReply()
	}
	if len(p.Refused) < refusedMax {
		p.Refused = append(p.Refused, Refused{r, context})
	}
	return fault
}

// PermitArgs is Permit for a command that has not been looked up. One that the catalog does not have is refused.
func (u *User) PermitArgs(db int, args [][]byte) (Call, *Refusal) {
	c := Call{Command: catalog.Find(args), Args: args, Database: db}
	if c.Command == nil && !u.unrestricted {
		return c, &Refusal{User: u.Name, Reason: ReasonCommand, Object: clip(args[0])}
	}
	return c, u.Permit(c)
}

// Begin checks the next command. It returns the error reply, "" if the command may run.
func (p *Checker) Begin(db int, args [][]byte) (fault string) {
	call, r := p.User.PermitArgs(db, args)
	if r != nil {
		return p.refuse(r)
	}
	p.call, p.named = call, nil
	return ""
}

// Allows reports whether Begin would allow a command.
func (p *Checker) Allows(db int, args [][]byte) bool {
	_, r := p.User.PermitArgs(db, args)
	return r == nil
}

// Shows reports whether a listing may have a key.
func (p *Checker) Shows(stored []byte) bool { return p.may(catalog.Read, stored) }

// Open checks a key that the command is going to use. It must be readable, unless Begin has checked it: LPUSH reads a list that its user may
// only write.
func (p *Checker) Open(stored []byte) error {
	if p.may(catalog.Read, stored) || p.may(0, stored) && p.names(stored) {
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
	return redisError(r.Reply()) // without the name, which may come from data
}

// names reports whether the arguments of the command name a key.
func (p *Checker) names(stored []byte) bool {
	if p.named == nil && p.call.Command != nil {
		p.named = make(map[string]struct{})
		for _, k := range p.call.Command.AppendKeys(nil, p.call.Args) {
			p.named[string(p.call.Args[k.At])] = struct{}{}
		}
		if p.call.Command.Group == "geo" || p.call.Command.Name == "sort" { // the last STORE counts, which the specification misses
			keys, _ := p.call.Command.KeysOf(p.call.Args)
			for _, at := range keys {
				p.named[string(p.call.Args[at])] = struct{}{}
			}
		}
	}
	_, name := keyname.Split(stored)
	_, is := p.named[string(name)]
	return is
}
