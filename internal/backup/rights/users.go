package rights

import (
	"fmt"
	"slices"
	"strings"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/keys/access"
)

// User is a user as backups store it.
type User struct {
	Name string `json:"name"`
	// Rules has one rule on each line, including the limits. Patterns of keys need not be UTF-8.
	Rules []byte `json:"rules"`
	// IsUnchanged is true for the user "default" until somebody changes its rights. It may still have limits.
	IsUnchanged bool `json:"unchanged,omitempty"`
	// LacksPasswords is true if the user had passwords, whose hashes were left out of Rules.
	LacksPasswords bool `json:"lacks_passwords,omitempty"`
}

// UsersOf returns the users in a response. It leaves out the user "default" if it is as in a new cluster.
func UsersOf(response *flotillav1.Users) (users []User) {
	for _, w := range response.GetUsers() {
		u := User{Name: w.GetName(), Rules: w.GetRules(), IsUnchanged: w.GetRevision() == 0}
		if !u.IsUnchanged || len(u.limitRules()) > 0 {
			users = append(users, u)
		}
	}
	return users
}

// WithoutPasswords returns the user without the hashes of its passwords. It then accepts no password.
func (u User) WithoutPasswords() User {
	rules := u.rules()
	kept := slices.DeleteFunc(slices.Clone(rules), isPasswordRule)
	u.LacksPasswords = u.LacksPasswords || len(kept) < len(rules)
	u.Rules = []byte(strings.Join(kept, "\n"))
	return u
}

// Parse returns the user's rights. Of the result's revision, only whether it is 0 has a meaning.
func (u User) Parse() *access.User {
	parsed := access.Parse(u.Name, string(u.Rules))
	if !u.IsUnchanged {
		parsed.Revision = 1
	}
	return parsed
}

// has reports whether the user can use a right, such as "acl|list".
func (u User) has(right string) bool {
	parsed := u.Parse()
	return parsed.On && parsed.Permit(access.CallOf(right)) == nil
}

func (u User) rules() []string { return strings.Split(string(u.Rules), "\n") }

func (u User) limitRules() []string { return access.LimitRules(access.LimitsOf(u.Parse())) }

func isPasswordRule(rule string) bool { return strings.HasPrefix(rule, "#") }

// equals reports whether a user of the target is like u. It ignores passwords if those of u are unknown.
func (u User) equals(other User) bool {
	if u.LacksPasswords {
		other = other.WithoutPasswords()
	}
	return u.IsUnchanged == other.IsUnchanged && slices.Equal(u.comparableRules(), other.comparableRules())
}

// escapes reports whether a user of the target ignores that the source has restricted it, demanded a password, or
// turned it off. Such a user typically stems from init or --adopt-clients. If both are restricted, an operator has chosen
// the rules of the target.
func (u User) escapes(ofSource User) bool {
	own, other := u.Parse(), ofSource.Parse()
	isWider := own.Unrestricted() && !other.Unrestricted()
	lacksPassword := own.NoPass && !other.NoPass
	return own.On && (isWider || lacksPassword || !other.On)
}

// withPasswordsOf gives a user whose passwords are unknown those of the user that it replaces.
func (u User) withPasswordsOf(replaced User) User {
	if u.LacksPasswords {
		passwords := slices.DeleteFunc(replaced.rules(), func(rule string) bool { return !isPasswordRule(rule) })
		u.Rules = []byte(strings.Join(append(u.rules(), passwords...), "\n"))
	}
	return u
}

// comparableRules returns the rules as this release writes them, with the passwords sorted.
func (u User) comparableRules() []string {
	parsed := u.Parse()
	slices.SortFunc(parsed.Passwords, func(a, b access.Password) int { return slices.Compare(a[:], b[:]) })
	return access.RulesWithLimits(parsed)
}

// Source is what a backup knows about the rights of its cluster.
type Source struct {
	Users    []User
	Enforced bool
	// HasNodePassword is true if the nodes had --resp-password-file. No backup has that password, so it cannot be installed.
	HasNodePassword bool
	// FormerUsers is like shardmap.Certificates.FormerUsers.
	FormerUsers []uint64
	// Err says why Users is unknown, if it is. HasUnknownUsers is then true if there certainly were some.
	Err             error
	HasUnknownUsers bool
	// MayHaveUsers is true if nothing is known about the users.
	MayHaveUsers bool
	// MayHaveEnforced is true if it is unknown whether the source enforced rights, and there is reason to think so.
	MayHaveEnforced bool
	// Origin is a sentence for the operator if the users are those of another cluster than the keys. Otherwise it is "".
	Origin string
}

// Outdated returns what is still known if the source has been superseded by users that are unknown, because of err.
func (s Source) Outdated(err error) Source {
	return Source{Err: err, Enforced: s.Enforced, HasNodePassword: s.HasNodePassword, HasUnknownUsers: s.HasRights(), MayHaveEnforced: s.HasRights()}
}

// ReplacedBy returns the rights for the keys of s, given those of the cluster that has taken its location over. They are
// the successor's users. The enforcement of s still counts, because the successor may never have got its rights.
func (s Source) ReplacedBy(successor Source, successorID string) Source {
	successor.Enforced = successor.Enforced || s.Enforced
	successor.HasNodePassword = successor.HasNodePassword || s.HasNodePassword
	successor.FormerUsers = slices.Concat(s.FormerUsers, successor.FormerUsers)
	successor.MayHaveEnforced = successor.MayHaveEnforced || s.MayHaveEnforced
	if successor.Err != nil {
		successor.HasUnknownUsers = successor.HasUnknownUsers || s.HasRights()
		return successor
	}
	successor.Origin = fmt.Sprintf("the newest users are those of cluster %q, which has taken the location over", successorID)
	kept := setOf(successor.Users)
	if dropped := slices.DeleteFunc(kept.missingOf(s), kept.configures); len(dropped) > 0 {
		successor.Origin += ". They do not include " + namesText(dropped) + " of the cluster that it replaced"
	}
	return successor
}

// HasRights reports whether the source may have had users or a password, or enforced rights.
func (s Source) HasRights() bool {
	return len(s.Users) > 0 || s.HasUnknownUsers || s.MayHaveUsers || s.HasNodePassword || s.needsEnforcement()
}

func (s Source) needsEnforcement() bool { return s.Enforced || s.MayHaveEnforced }

// userSet holds the users of a cluster by name.
type userSet map[string]User

func setOf(users []User) userSet {
	set := make(userSet, len(users))
	for _, u := range users {
		set[u.Name] = u
	}
	return set
}

// configures reports whether the set has rules of an operator for a user with this name.
func (s userSet) configures(u User) bool {
	own, exists := s[u.Name]
	return exists && !own.IsUnchanged
}

// lacks reports whether a user of the source is missing. An unchanged "default" counts as missing, and so does a user
// that is open here, although the source has restricted it or turned it off.
func (s userSet) lacks(u User) bool {
	own, exists := s[u.Name]
	return !exists || (own.IsUnchanged && !u.IsUnchanged) || own.escapes(u)
}

// missingOf returns those of the source's users that the set lacks.
func (s userSet) missingOf(source Source) []User {
	return slices.DeleteFunc(slices.Clone(source.Users), func(u User) bool { return !s.lacks(u) })
}
