package access

import (
	"fmt"
	"strings"

	"github.com/flotilla-kv/flotilla/internal/keys/catalog"
)

// Reason says what kind of rule is missing. The values are in the order of the checks, so the selector with the highest
// reason came closest to allowing a call.
type Reason uint8

// The reasons for a refusal.
const (
	ReasonCommand Reason = iota + 1
	ReasonDatabase
	ReasonKey
	ReasonChannel
	// ReasonAuth means that the user does not exist or is disabled, or that the password is wrong.
	ReasonAuth
	reasonCount
)

// String returns the reason as ACL LOG reports it.
func (r Reason) String() string {
	return [reasonCount]string{"", "command", "database", "key", "channel", "auth"}[r]
}

// Refusal says why a user may not do something.
type Refusal struct {
	User   string
	Reason Reason
	// Object is the refused command, database number, key or channel. Long names are truncated.
	Object string

	// use is the access to the key that the request needed.
	use catalog.Use
	// needsAll is true if the request needed all keys or all databases.
	needsAll bool
	// isPrefix is true if Object is a key prefix.
	isPrefix bool
	// isPattern is true if Object is a channel pattern.
	isPattern bool
	// option is the option of SORT, if any, that needed access to all keys.
	option string
	// isNodeOnly is true if only nodes may make the request, so that no rule could allow it.
	isNodeOnly bool
	// suspended is true if the user's rights were suspended; see Users.Suspend.
	suspended bool
	// whyOff replaces the explanation if the caller is no user.
	whyOff string
}

// RefuseOff returns the refusal for a user that is disabled, does not exist, or has failed to log in.
func (u *User) RefuseOff(object string) *Refusal {
	return &Refusal{User: u.Name, Reason: ReasonAuth, Object: object, whyOff: u.whyOff}
}

// RefuseNodeOnly returns the refusal for an operation that only nodes may perform.
func RefuseNodeOnly(user, operation string) *Refusal {
	return &Refusal{User: user, Reason: ReasonCommand, Object: operation, isNodeOnly: true}
}

// Suspended reports whether the refusal is temporary and local to this node; see Users.Suspend.
func (r *Refusal) Suspended() bool { return r.suspended }

// objectBytesMax is the length to which names in a refusal are truncated.
const objectBytesMax = 256

func truncateName(name []byte) string { return string(name[:min(len(name), objectBytesMax)]) }

// markPrefix marks the refused key as a prefix, and returns r, which may be nil.
func (r *Refusal) markPrefix() *Refusal {
	if r != nil && r.Reason == ReasonKey {
		r.isPrefix = true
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
	case r.needsAll:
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
	case r.whyOff != "":
		return r.whyOff
	case r.Reason == ReasonAuth:
		return fmt.Sprintf("user %q does not exist, or is off", r.User)
	case r.suspended:
		return fmt.Sprintf("user %q is refused for now, because this node has not reached the config group "+
			"within the setting rights-timeout", r.User)
	case r.isNodeOnly:
		return fmt.Sprintf("%s is only for nodes, and %q is none", r.Object, r.User)
	}
	action, rule := r.Missing()
	return fmt.Sprintf("user %q may not %s: it needs the rule %q", r.User, action, rule)
}

// Missing returns what the user may not do, and the narrowest rule that would allow it.
func (r *Refusal) Missing() (action, rule string) {
	verb := [...]string{"use", "read", "write", "read and write"}[r.use]
	literal := strings.NewReplacer(`\`, `\\`, "*", `\*`, "?", `\?`, "[", `\[`, " ", "?", "\t", "?", "\n", "?", "\v", "?", "\f", "?", "\r", "?", "\x00", "?").Replace(r.Object)
	if r.isPrefix || len(r.Object) == objectBytesMax {
		literal += "*"
	}
	switch {
	case r.Reason == ReasonCommand:
		return "run " + r.Object, "+" + r.Object
	case r.Reason == ReasonDatabase && r.needsAll:
		return "use all databases", "alldbs"
	case r.Reason == ReasonDatabase:
		return "use database " + r.Object, "db=" + r.Object
	case r.isPattern:
		return fmt.Sprintf("use the channel %q", r.Object), "&" + r.Object
	case r.Reason == ReasonChannel:
		return fmt.Sprintf("use the channel %q", r.Object), "&" + literal
	case r.needsAll:
		return verb + " all keys", keyRule(r.use, "*")
	case r.isPrefix:
		return fmt.Sprintf("%s the keys that begin with %q", verb, r.Object), keyRule(r.use, literal)
	}
	return fmt.Sprintf("%s the key %q", verb, r.Object), keyRule(r.use, literal)
}
