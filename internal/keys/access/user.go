package access

import (
	"crypto/sha256"
	"crypto/subtle"
	"encoding/hex"
	"errors"
	"fmt"
	"slices"
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/flotilla-kv/flotilla/internal/flow/admit/userlimit"
	"github.com/flotilla-kv/flotilla/internal/protocol/limits"
)

// Default is the user of clients that give no user name. It always exists.
const Default = "default"

// defaultRules are the rules of Default until an operator changes them.
const defaultRules = "on\nnopass\n~*\n&*\n+@all"

// Password is the hash of a password.
type Password [sha256.Size]byte

// Hash returns the hash of a password.
func Hash(password []byte) Password { return sha256.Sum256(password) }

// HashNodePasswords returns the hashes of a node's password and of altSpelling, an optional alternative spelling of that
// password. It returns nil if password is empty.
func HashNodePasswords(password, altSpelling string) (hashes NodePasswords) {
	for _, text := range []string{password, altSpelling} {
		if text != "" && password != "" {
			hashes = append(hashes, Hash([]byte(text)))
		}
	}
	return hashes
}

// Among reports whether p is one of the passwords, comparing them in constant time. The zero Password means that the
// client gave no password. It never matches, even if a rule names the all-zero hash.
func (p Password) Among(passwords []Password) bool {
	matchBit := 0
	for i := range passwords {
		matchBit |= subtle.ConstantTimeCompare(p[:], passwords[i][:])
	}
	return matchBit == 1 && p != Password{}
}

func (p Password) String() string { return hex.EncodeToString(p[:]) }

// User is a user with its rules. It must not be changed.
type User struct {
	Name string
	// Revision is the revision of the shard map in which the user last changed. It is 0 for a Default whose rights
	// were never changed.
	Revision uint64
	// On is true if the user may log in.
	On bool
	// NoPass is true if any password is accepted.
	NoPass    bool
	Passwords []Password
	// Selectors is never empty: the first selector holds the rules outside parentheses. A command is allowed only if a
	// single selector allows everything that it does.
	Selectors []Selector

	// payloadFlag is Redis's sanitize-payload or skip-sanitize-payload. It is stored, but has no effect.
	payloadFlag  string
	limits       userlimit.Limits
	unrestricted bool
	// suspended is true in the copies without rights that Users.Suspend makes.
	suspended bool
	// whyOff explains the refusals of a stand-in for a caller that is no user. It is empty for other users.
	whyOff string
}

// Nobody returns a user without rights.
func Nobody(name string) *User { return &User{Name: name, Selectors: []Selector{newSelector()}} }

// FailedLogin is like Nobody, for a caller whose password was not accepted.
func FailedLogin(name string) *User {
	u := Nobody(name)
	u.whyOff = fmt.Sprintf("user %q does not exist, is off, or does not have this password", name)
	return u
}

// MissingPassword is like Nobody, for a caller without TLS that has not sent the password of Default.
func MissingPassword() *User {
	u := Nobody(Default)
	u.whyOff = `user "default" needs its password: set Options.Password in a Go client, or pass --login-password-file to a command`
	return u
}

// UnknownCertificate is like Nobody, for a certificate that has no user.
func UnknownCertificate(name string) *User {
	u := Nobody(name)
	u.whyOff = UnknownCertificateText(name)
	return u
}

// UnknownCertificateText tells the client of a certificate without a user how it can get rights.
func UnknownCertificateText(name string) string {
	if err := CheckCertificateName(name); err != nil {
		return fmt.Sprintf("user %q does not exist, and %v", name, err)
	}
	return fmt.Sprintf("user %q does not exist: an operator can create it for this certificate with: flotilla user set %[1]q on RULE...", name)
}

// CheckCertificateName returns an error if a certificate with this common name cannot get a user of its own.
func CheckCertificateName(name string) error {
	if name == Default || checkName(name) != nil {
		return errors.New("a certificate needs a common name without spaces, other than default, to have its own user")
	}
	return nil
}

// Unrestricted reports whether the user may do everything, so that nothing has to be checked.
func (u *User) Unrestricted() bool { return u.unrestricted }

// HasRightsOf reports whether u is on, and certainly may do all that another user's rules allow.
func (u *User) HasRightsOf(other *User) bool {
	isSame := func(a, b Selector) bool { return slices.Equal(a.rules(), b.rules()) }
	return u.On && (u.unrestricted || slices.EqualFunc(u.Selectors, other.Selectors, isSame))
}

// Parse parses rules that Edit has returned. It skips unknown commands, which may come from a newer release. If any
// other rule is invalid, it returns a user without rights.
func Parse(name, storedRules string) *User {
	u := Nobody(name)
	for rule := range strings.SplitSeq(storedRules, "\n") {
		if u.apply(rule, true /* lenient */) != nil {
			return Nobody(name)
		}
	}
	u.unrestricted = slices.ContainsFunc(u.Selectors, func(s Selector) bool { return s.allowsAll() })
	return u
}

// ParseDefault is like Parse, for the stored rules of Default. They are empty if it was never changed.
func ParseDefault(storedRules string) *User {
	if hasInitialRights(Default, storedRules) {
		storedRules = defaultRules + "\n" + storedRules
	}
	return Parse(Default, storedRules)
}

// Edit applies the arguments of ACL SETUSER to a user's stored rules, which are "" for a new user. It returns the rules
// to store, with passwords replaced by their hashes. If Redis would reject the rules too, the error has Redis's
// wording; see IsRedisError.
func Edit(name, storedRules string, rules []string) (string, error) {
	if err := checkName(name); err != nil {
		return "", err
	}
	if size := len(strings.Join(rules, " ")); size > limits.UserBytesMax {
		return "", fmt.Errorf("the rules have %d bytes: the limit is %d", size, limits.UserBytesMax)
	}
	rules, err := joinSelectors(rules)
	if err != nil {
		return "", err
	}
	keepsInitialRights := hasInitialRights(name, storedRules) && AreOnlyLimits(rules)
	if hasInitialRights(name, storedRules) {
		storedRules = defaultRules + "\n" + storedRules
	}
	u := Parse(name, storedRules)
	for _, rule := range rules {
		switch err := u.apply(rule, false /* lenient */); {
		case errors.As(err, new(redisError)):
			return "", redisError(badRulePrefix + rule + "': " + err.Error())
		case err != nil:
			return "", fmt.Errorf("rule %q: %w", rule, err)
		}
	}
	switch {
	case keepsInitialRights:
		return LimitRule(MaxRate, u.limits.Rate) + "\n" + LimitRule(MaxConnections, u.limits.Connections), nil
	case storedRules == "" && AreOnlyLimits(rules):
		// A new user is off, so creating it would lock out the certificate with its name.
		return "", fmt.Errorf("there is no user %q to limit: create it with rules such as on", name)
	}
	return strings.Join(RulesWithLimits(u), "\n"), nil
}

// redisError is an error with the same text as in Redis.
type redisError string

func (e redisError) Error() string { return string(e) }

const (
	errSyntax     = redisError("Syntax error")
	errUnknown    = redisError("Unknown command or category name in ACL")
	errHash       = redisError("The password hash must be exactly 64 characters and contain only lowercase hexadecimal characters")
	errNoPassword = redisError("The password you are trying to remove from the user does not exist")
	errName       = redisError("Usernames can't contain spaces or null characters")

	// ErrDeleteDefault is the error for an attempt to delete Default.
	ErrDeleteDefault = redisError("The 'default' user cannot be removed")
)

// The prefixes of the Redis errors that quote a rule.
const (
	badRulePrefix     = "Error in ACL SETUSER modifier '"
	badSelectorPrefix = "Unmatched parenthesis in acl selector starting at '"
)

// IsRedisError reports whether an error from changing a user has Redis's wording. It takes the error's text, because
// the error may come from another node.
func IsRedisError(text string) bool {
	return strings.HasPrefix(text, badRulePrefix) || strings.HasPrefix(text, badSelectorPrefix) || text == string(errName) || text == string(ErrDeleteDefault)
}

func checkName(name string) error {
	switch {
	case hasBlank(name):
		return errName
	case name == "" || len(name) > limits.UserNameBytesMax || !utf8.ValidString(name) || strings.ContainsFunc(name, unicode.IsControl):
		return fmt.Errorf("the name of a user has 1 to %d bytes of UTF-8, without control characters", limits.UserNameBytesMax)
	}
	return nil
}

const whitespace = " \t\n\v\f\r"

func hasBlank(s string) bool { return strings.ContainsAny(s, whitespace+"\x00") }

// lower converts only ASCII letters to lower case, as Redis does. With Unicode case mapping, a rule such as +get|k
// would allow other keys too.
func lower(s string) string {
	b := []byte(s)
	for i, c := range b {
		if 'A' <= c && c <= 'Z' {
			b[i] += 'a' - 'A'
		}
	}
	return string(b)
}

// joinSelectors joins the arguments from each opening parenthesis to its closing one into a single rule.
func joinSelectors(args []string) (rules []string, err error) {
	for i := 0; i < len(args); i++ {
		n := 0
		if strings.HasPrefix(args[i], "(") {
			n = slices.IndexFunc(args[i:], func(arg string) bool { return strings.HasSuffix(arg, ")") })
		}
		if n < 0 {
			return nil, redisError(badSelectorPrefix + args[i] + "'.")
		}
		rules = append(rules, strings.Join(args[i:i+n+1], " "))
		i += n
	}
	return rules, nil
}

// apply applies one rule. If lenient is true, it skips commands that this release does not know.
func (u *User) apply(rule string, lenient bool) error {
	switch word := lower(rule); {
	case word == "":
	case word == "on", word == "off":
		u.On = word == "on"
	case word == "nopass", word == "resetpass":
		u.NoPass = word == "nopass"
		u.Passwords = nil
	case word == "sanitize-payload", word == "skip-sanitize-payload":
		u.payloadFlag = word
	case word == "clearselectors":
		u.Selectors = u.Selectors[:1]
	case word == "reset":
		*u = User{Name: u.Name, Selectors: []Selector{newSelector()}, payloadFlag: "sanitize-payload", limits: u.limits}
	case IsLimitRule(word):
		return u.applyLimit(word)
	case strings.ContainsAny(word[:1], "><#!"):
		return u.applyPassword(rule[0], rule[1:])
	case word[0] == '(' && strings.HasSuffix(word, ")"):
		// Redis strips quotes inside a selector, so such a rule would match different keys in Redis and in Flotilla.
		if strings.ContainsAny(rule, `"'`) {
			return errors.New("quotes are not supported inside a selector: in a pattern, use ? for one")
		}
		u.Selectors = append(u.Selectors, newSelector())
		return u.Selectors[len(u.Selectors)-1].applyAll(strings.FieldsFunc(rule[1:len(rule)-1], func(r rune) bool { return strings.ContainsRune(whitespace, r) }), lenient)
	default:
		return u.Selectors[0].applyAll([]string{rule}, lenient)
	}
	return nil
}

func (s *Selector) applyAll(rules []string, lenient bool) error {
	for _, rule := range rules {
		if err := s.apply(rule); err != nil && (!lenient || !errors.Is(err, errUnknown)) {
			return err
		}
	}
	return nil
}

func (u *User) applyPassword(sign byte, text string) error {
	p := Hash([]byte(text))
	if sign == '#' || sign == '!' {
		if len(text) != 2*len(p) || strings.Trim(text, "0123456789abcdef") != "" {
			return errHash
		}
		hex.Decode(p[:], []byte(text))
	}
	switch i, isAdd := slices.Index(u.Passwords, p), sign == '>' || sign == '#'; {
	case isAdd && i < 0:
		u.NoPass = false
		u.Passwords = append(u.Passwords, p)
	case isAdd:
	case i < 0:
		return errNoPassword
	default:
		u.Passwords = slices.Delete(u.Passwords, i, i+1)
	}
	return nil
}

// Flags returns the user's flags, such as "on" and "nopass".
func (u *User) Flags() []string {
	flags := []string{"off"}
	if u.On {
		flags[0] = "on"
	}
	if u.NoPass {
		flags = append(flags, "nopass")
	}
	if u.payloadFlag != "" {
		flags = append(flags, u.payloadFlag)
	}
	return flags
}

// Rules returns the rules that recreate this user without its limits, in the order of ACL LIST.
func (u *User) Rules() []string {
	rules := u.Flags()
	for _, p := range u.Passwords {
		rules = append(rules, "#"+p.String())
	}
	rules = append(rules, u.Selectors[0].rules()...)
	for i := range u.Selectors[1:] {
		rules = append(rules, "("+strings.Join(u.Selectors[1+i].rules(), " ")+")")
	}
	return rules
}
