package rights

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/phrase"
	"github.com/flotilla-kv/flotilla/internal/keys/access"
	"github.com/flotilla-kv/flotilla/internal/ops/report"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// namesShownMax limits the names in one warning.
const namesShownMax = 100

// Result compares the users and rights of a target cluster with those of the source, the cluster that it replaces after a
// restore or a take-over. It decides whether the target may open to clients (Exposure), and words the operator's warnings.
type Result struct {
	// Err says why the target's users could not be read or changed.
	Err error
	// AddedCaller is the name of the user that the caller has got, or "".
	AddedCaller string

	source Source
	// isCompared is false if the target's users are unknown. Then target is empty, and isEnforced is false.
	isCompared bool
	target     userSet
	isEnforced bool
	hasTLS     bool
	// guardsDefault is true if the target demands a certificate, or its nodes have a password.
	guardsDefault bool
	// certificates has no nodes without TLS, and below feature level 9.
	certificates shardmap.Certificates
}

// IsComplete reports whether the target is known to lack none of the source's known rights.
func (r Result) IsComplete() bool {
	missing := r.missingRights()
	return !missing.Users && !missing.Enforcement && len(r.missingFormerUsers()) == 0
}

var errNoPassword = errors.New("the old cluster needed the password in --resp-password-file, but the user default needs none here: " +
	"start the nodes of this cluster with that flag")

// lacksPassword reports whether the password of the source's nodes has no counterpart at the target, even once that has
// the source's users.
func (r Result) lacksPassword() bool {
	if !r.source.HasNodePassword || r.guardsDefault {
		return false
	}
	u, exists := setOf(r.target.missingOf(r.source))[access.Default]
	if !exists {
		u, exists = r.target[access.Default]
	}
	return !exists || (u.Parse().On && u.Parse().NoPass)
}

// missingFormerUsers returns the deleted users of the source whose certificates could register a node at the target.
func (r Result) missingFormerUsers() []uint64 {
	if len(r.certificates.Nodes) == 0 {
		return nil
	}
	return r.certificates.UnknownFormerUsers(r.source.FormerUsers)
}

func (r Result) missingRights() *flotillav1.MissingRights {
	lacksUsers := r.source.HasUnknownUsers || len(r.target.missingOf(r.source)) > 0 || r.lacksPassword()
	return &flotillav1.MissingRights{Users: lacksUsers, Enforcement: r.source.needsEnforcement() && !r.isEnforced}
}

// Exposure returns an error if the target may let in clients that the source kept out. If the source's users are unknown,
// enforcing rights is not enough: the source may have restricted "default", or another user that the target has.
func (r Result) Exposure() error {
	switch {
	case !r.source.HasRights():
		return nil
	case r.source.Err != nil:
		return fmt.Errorf("the users of the old cluster are unknown, because %w", r.source.Err)
	case !r.isCompared:
		return fmt.Errorf("cannot check the users of this cluster: %w", r.Err)
	case r.IsComplete():
		return nil
	case r.lacksPassword():
		return errNoPassword
	case r.Err != nil:
		return fmt.Errorf("the rights of the old cluster are not installed: %w", r.Err)
	}
	return ErrUntrusted
}

// Summary returns a sentence for a target that has all rights of its source. Otherwise it returns "".
func (r Result) Summary() string {
	if !r.source.HasRights() || r.source.Err != nil || !r.IsComplete() {
		return ""
	}
	if len(r.source.Users) == 0 && !r.isEnforced && r.source.HasNodePassword {
		return "Like the old one, this cluster needs a password or a certificate"
	}
	text := "This cluster has the old one's " + phrase.Count(len(r.source.Users), "user")
	if r.isEnforced {
		text += ", and enforces rights"
	}
	if r.AddedCaller != "" {
		text += fmt.Sprintf(". Your certificate has got the unrestricted user %q", r.AddedCaller)
	}
	return text
}

// Warnings says what is unprotected, and what differs from the source. If users are missing, advice comes last.
func (r Result) Warnings(advice string) (warnings []string) {
	add := func(format string, args ...any) { warnings = append(warnings, fmt.Sprintf(format, args...)) }
	if r.source.Origin != "" {
		add("%s", r.source.Origin)
	}
	if r.source.Err != nil {
		add("the users of the old cluster are unknown, because %v. If this one lacks them, load them with flotilla user set --file", r.source.Err)
	}
	switch {
	case !r.source.HasRights():
		return warnings
	case r.Err != nil && !r.IsComplete():
		add("%s", report.Printable(r.Err.Error()))
	}
	warnings = slices.Concat(warnings, r.gaps(), r.differences())
	if len(r.target.missingOf(r.source)) > 0 {
		warnings = append(warnings, advice)
	}
	return warnings
}

// gaps describes the rights that the target lacks.
func (r Result) gaps() (gaps []string) {
	lacks, lacksEnforcement := "lacks", "does not"
	if !r.isCompared {
		lacks, lacksEnforcement = "may lack", "may not"
	}
	missing := r.target.missingOf(r.source)
	if len(missing) > 0 {
		text := fmt.Sprintf("this cluster %s %s of the old one", lacks, namesText(missing))
		if r.isCompared && (!r.isEnforced || slices.ContainsFunc(missing, r.target.configures)) {
			text += ". A certificate with such a name may do everything"
		}
		gaps = append(gaps, text)
	}
	if u, isMissing := setOf(missing)[access.Default]; isMissing && !u.IsUnchanged && r.isCompared && !r.isEnforced {
		gaps = append(gaps, "the user default may do everything here, and needs no password unless the nodes have --resp-password-file")
	}
	if r.lacksPassword() {
		gaps = append(gaps, errNoPassword.Error())
	}
	untilEnforced := "Until flotilla access enforce has run, a certificate without a user may do everything"
	if !r.hasTLS {
		untilEnforced = "Until the nodes have TLS, anyone can claim to be a node"
	}
	switch {
	case r.isEnforced:
	case r.source.Enforced:
		gaps = append(gaps, fmt.Sprintf("the old cluster enforced rights, and this one %s. %s", lacksEnforcement, untilEnforced))
	case r.source.MayHaveEnforced:
		gaps = append(gaps, fmt.Sprintf("the old cluster may have enforced rights, and this one %s. %s", lacksEnforcement, untilEnforced))
	case r.source.HasUnknownUsers:
		gaps = append(gaps, fmt.Sprintf("the old cluster had users, and this one %s enforce rights. %s", lacksEnforcement, untilEnforced))
	}
	return gaps
}

// differences describes the users that the target has, but not as the source had them.
func (r Result) differences() (texts []string) {
	if r.source.Err != nil {
		return nil
	}
	var different, additional, withoutPasswords []User
	sourceUsers := setOf(r.source.Users)
	for _, name := range slices.Sorted(maps.Keys(r.target)) {
		own := r.target[name]
		u, exists := sourceUsers[name]
		switch {
		case name == r.AddedCaller:
		case !exists:
			additional = append(additional, own)
		case r.target.lacks(u):
		case !u.equals(own):
			different = append(different, own)
		case u.LacksPasswords && !slices.ContainsFunc(own.rules(), isPasswordRule):
			withoutPasswords = append(withoutPasswords, own)
		}
	}
	if len(withoutPasswords) > 0 {
		texts = append(texts, "only backups with --key-file have passwords, so set new ones for "+namesText(withoutPasswords))
	}
	if len(different) > 0 {
		texts = append(texts, "this cluster keeps its own rules, passwords and limits, which differ from the old one's, for "+namesText(different))
	}
	if len(additional) > 0 {
		texts = append(texts, "this cluster keeps "+namesText(additional)+", which the old one did not have")
	}
	return texts
}

// namesText returns a phrase such as `the users "app", "ops"`.
func namesText(users []User) string {
	shown := users[:min(len(users), namesShownMax)]
	text := strings.Join(report.ConvertAll(shown, func(u User) string { return strconv.Quote(u.Name) }), ", ")
	switch {
	case len(users) == 1:
		return "the user " + text
	case len(shown) < len(users):
		return fmt.Sprintf("the users %s and %d more", text, len(users)-len(shown))
	}
	return "the users " + text
}

// WithOverride adds to an error of Transfer.Check or Result.Exposure how an operator can open the cluster anyway.
func WithOverride(err error) error {
	return fmt.Errorf("%w. To open the cluster without the old one's rights, add --no-users", err)
}
