package access

import (
	"fmt"
	"strings"

	"github.com/flotilla-kv/flotilla/internal/keys/catalog"
)

// Reason says what kind of rule is missing. Of several selectors, the one with the highest reason came closest.
type Reason uint8

// The reasons.
const (
	ReasonCommand Reason = iota + 1
	ReasonDatabase
	ReasonKey
	ReasonChannel
	ReasonAuth // there is no such user, it is off, or the password is wrong
	reasons
)

// String returns the word of ACL LOG.
func (r Reason) String() string {
	return [reasons]string{"", "command", "database", "key", "channel", "auth"}[r]
}

// Refusal says why a user may not do something.
type Refusal struct {
	User   string
	Reason Reason
	Object string // the command, the number of the database, or the beginning of the key or channel

	use       catalog.Use // of the key
	every     bool        // all keys or databases are needed
	prefix    bool        // Object stands for all keys that begin with it
	pattern   bool        // Object is a pattern of channels
	option    string      // of SORT, that needs all keys
	forNodes  bool        // no rule allows it
	suspended bool        // the rules of the user do not count now
	password  bool        // the caller has given one
}

// RefuseOff refuses something to a user that is not on.
func (u *User) RefuseOff(what string) *Refusal {
	return &Refusal{User: u.Name, Reason: ReasonAuth, Object: what, password: u.failedLogin}
}

// ForNodes refuses a user something that only nodes may do.
func ForNodes(user, what string) *Refusal {
	return &Refusal{User: user, Reason: ReasonCommand, Object: what, forNodes: true}
}

// Suspended reports whether only this node refuses, and only for now; see Users.Suspend.
func (r *Refusal) Suspended() bool { return r.suspended }

// objectBytesMax is how much a refusal keeps of a name.
const objectBytesMax = 256

func clip(name []byte) string { return string(name[:min(len(name), objectBytesMax)]) }

// ofPrefix notes that the key is a prefix. r may be nil.
func (r *Refusal) ofPrefix() *Refusal {
	if r != nil && r.Reason == ReasonKey {
		r.prefix = true
	}
	return r
}

// Reply is the error for a Redis client, as Redis and Valkey word it.
func (r *Refusal) Reply() string {
	switch {
	case r.suspended:
		return r.Error()
	case r.option != "":
		return "ERR " + r.option + " option of SORT denied due to insufficient ACL permissions."
	case r.Reason == ReasonCommand:
		return "NOPERM this user has no permissions to run the '" + r.Object + "' command"
	case r.Reason == ReasonDatabase:
		return "NOPERM No permissions to access database"
	case r.every:
		return r.Error()
	}
	return "NOPERM this user has no permissions to access one of the " + r.Reason.String() + "s used as arguments"
}

// ScriptReply is the error that a script gets.
func (r *Refusal) ScriptReply() string {
	switch {
	case r.option != "":
		return r.Reply()
	case r.Reason == ReasonCommand:
		return "ERR The user executing the script can't run this command or subcommand"
	case r.Reason == ReasonDatabase:
		return "ERR The user executing the script can't access the database"
	case r.Reason == ReasonChannel:
		return "ERR The user executing the script can't publish to the channel mentioned in the command"
	}
	return "ERR The user executing the script can't access at least one of the keys mentioned in the command arguments"
}

// DryRunReply is the reply of ACL DRYRUN.
func (r *Refusal) DryRunReply() string {
	verb := "access"
	if r.Reason == ReasonCommand {
		verb = "run"
	}
	return "This user has no permissions to " + verb + " the '" + r.Object + "' " + r.Reason.String()
}

// Error names the rule that is missing. It begins with NOPERM.
func (r *Refusal) Error() string { return "NOPERM " + r.Explain() }

// Explain says what the user may not do, and which rule would allow it.
func (r *Refusal) Explain() string {
	switch {
	case r.password:
		return fmt.Sprintf("user %q does not exist, is off, or does not have this password", r.User)
	case r.Reason == ReasonAuth:
		return fmt.Sprintf("user %q does not exist, or is off", r.User)
	case r.suspended:
		return fmt.Sprintf("user %q is refused for now, because this node has not reached the config group "+
			"within the setting rights-timeout", r.User)
	case r.forNodes:
		return fmt.Sprintf("%s is only for nodes, and %q is none", r.Object, r.User)
	}
	what, rule := r.Missing()
	return fmt.Sprintf("user %q may not %s: it needs the rule %q", r.User, what, rule)
}

// Missing returns what the user may not do, and the narrowest rule that would allow it.
func (r *Refusal) Missing() (what, rule string) {
	verb := [...]string{"use", "read", "write", "read and write"}[r.use]
	literal := strings.NewReplacer(`\`, `\\`, "*", `\*`, "?", `\?`, "[", `\[`, " ", "?", "\t", "?", "\n", "?", "\v", "?", "\f", "?", "\r", "?", "\x00", "?").Replace(r.Object)
	if r.prefix || len(r.Object) == objectBytesMax {
		literal += "*"
	}
	switch {
	case r.Reason == ReasonCommand:
		return "run " + r.Object, "+" + r.Object
	case r.Reason == ReasonDatabase && r.every:
		return "use all databases", "alldbs"
	case r.Reason == ReasonDatabase:
		return "use database " + r.Object, "db=" + r.Object
	case r.pattern:
		return fmt.Sprintf("use the channel %q", r.Object), "&" + r.Object
	case r.Reason == ReasonChannel:
		return fmt.Sprintf("use the channel %q", r.Object), "&" + literal
	case r.every:
		return verb + " all keys", keyRule(r.use, "*")
	case r.prefix:
		return fmt.Sprintf("%s the keys that begin with %q", verb, r.Object), keyRule(r.use, literal)
	}
	return fmt.Sprintf("%s the key %q", verb, r.Object), keyRule(r.use, literal)
}
