package access

import (
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/flotilla-kv/flotilla/internal/flow/admit/userlimit"
)

// A user's limits are stored as two rules, which Redis does not have. User.Rules leaves them out, and the rule "reset"
// keeps them. So tools that manage users through the ACL commands neither see nor remove them.
//
// The functions here are not methods, because User and Users are part of the public API.

// The names of the rules for limits. A rule has the form NAME=NUMBER.
const (
	MaxRate        = "max-rate"
	MaxConnections = "max-connections"
)

// LimitMax is the highest value of a limit.
const LimitMax = 1_000_000_000

// LimitsOf returns the limits of a user.
func LimitsOf(u *User) userlimit.Limits { return u.limits }

// LimiterOf returns the limiter that holds a node's users to their limits.
func LimiterOf(us *Users) *userlimit.Limiter { return us.limiter }

// RulesWithLimits is like User.Rules, but includes the limits that the user has.
func RulesWithLimits(u *User) []string { return append(u.Rules(), LimitRules(u.limits)...) }

// LimitRules returns a rule for each limit that is not zero.
func LimitRules(limits userlimit.Limits) (rules []string) {
	if limits.Rate != 0 {
		rules = append(rules, LimitRule(MaxRate, limits.Rate))
	}
	if limits.Connections != 0 {
		rules = append(rules, LimitRule(MaxConnections, limits.Connections))
	}
	return rules
}

// LimitRule returns the rule that sets the named limit.
func LimitRule(name string, value int) string { return name + "=" + strconv.Itoa(value) }

// IsLimitRule reports whether a rule names a limit. Its value may be invalid.
func IsLimitRule(rule string) bool {
	name, _, _ := strings.Cut(lower(rule), "=")
	return name == MaxRate || name == MaxConnections
}

// AreOnlyLimits reports whether there are rules, and all of them are limits.
func AreOnlyLimits(rules []string) bool {
	return len(rules) > 0 && !slices.ContainsFunc(rules, func(rule string) bool { return !IsLimitRule(rule) })
}

// hasInitialRights reports whether stored rules leave the user Default as a new cluster has it, apart from limits.
// Enforcing rights locks only such a Default, so a limit alone must not count as a change.
func hasInitialRights(name, storedRules string) bool {
	return name == Default && (storedRules == "" || AreOnlyLimits(strings.Split(storedRules, "\n")))
}

// ParseLimit parses the value of a limit.
func ParseLimit(text string) (int, error) {
	value, err := strconv.ParseUint(text, 10, 64)
	if err != nil || value > LimitMax {
		return 0, fmt.Errorf("want a whole number up to %d, or 0 for no limit", LimitMax)
	}
	return int(value), nil
}

func (u *User) applyLimit(rule string) (err error) {
	name, text, _ := strings.Cut(rule, "=")
	if name == MaxRate {
		u.limits.Rate, err = ParseLimit(text)
	} else {
		u.limits.Connections, err = ParseLimit(text)
	}
	return err
}

// limitsByName returns the limits of all users, including those that are zero.
func (t *Table) limitsByName() map[string]userlimit.Limits {
	all := make(map[string]userlimit.Limits, len(t.byName))
	for name, u := range t.byName {
		all[name] = u.limits
	}
	return all
}
