package access

import (
	"bytes"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/internal/keys/catalog"
	"github.com/flotilla-kv/flotilla/internal/keys/glob"
)

// Selector is one set of a user's Redis ACL rules: commands, with the databases, keys and channels that they may use.
type Selector struct {
	commands commandRules
	// databases has a bit set for each allowed database.
	databases uint64
	keys      []pattern
	channels  []pattern

	// hasAllKeysRule is true if the field keys was set by the rule ~*. Redis rejects further patterns after ~*, but
	// accepts them after the otherwise equivalent %RW~*.
	hasAllKeysRule bool
}

const allDatabases = 1<<keyname.DatabaseCount - 1

func newSelector() Selector { return Selector{databases: allDatabases} }

// pattern is a glob pattern for keys or channels.
type pattern struct {
	text []byte
	// prefix is the literal prefix of all matching names.
	prefix []byte
	// prefixOnly is true if the pattern is prefix followed by a single *.
	prefixOnly bool
	// use is the access that the pattern grants to matching keys.
	use catalog.Use
}

func newPattern(text string, use catalog.Use) pattern {
	p := pattern{text: []byte(text), use: use}
	p.prefix = glob.Prefix(p.text)
	p.prefixOnly = text[len(p.prefix):] == "*"
	return p
}

func (p *pattern) matches(name []byte) bool {
	return bytes.HasPrefix(name, p.prefix) && (p.prefixOnly || glob.Match(p.text, name))
}

const readWrite = catalog.Read | catalog.Write

// matchesAllNames reports whether one of the patterns grants full access to all names.
func matchesAllNames(patterns []pattern) bool {
	return slices.ContainsFunc(patterns, func(p pattern) bool { return string(p.text) == "*" && p.use == readWrite })
}

func (s *Selector) allowsAll() bool {
	return s.commands.allowsAll() && s.databases == allDatabases && matchesAllNames(s.keys) && matchesAllNames(s.channels)
}

const (
	patternAfterAllFormat = "Adding a pattern after the * pattern (or the '%s' flag) is not valid and does not have any effect. Try '%s' to start with an empty list of %s"

	errDatabase = redisError("The provided database ID is out of range")
)

func (s *Selector) apply(rule string) error {
	switch word := lower(rule); {
	case word == "allkeys", word == "~*":
		s.keys = []pattern{newPattern("*", readWrite)}
		s.hasAllKeysRule = true
	case word == "resetkeys":
		s.keys = nil
		s.hasAllKeysRule = false
	case word == "allchannels", word == "&*":
		s.channels = []pattern{newPattern("*", readWrite)}
	case word == "resetchannels":
		s.channels = nil
	case word == "alldbs":
		s.databases = allDatabases
	case word == "resetdbs":
		s.databases = 0
	case strings.HasPrefix(word, "db="):
		return s.applyDatabases(word[len("db="):])
	case word == "allcommands":
		return s.commands.apply("+@all")
	case word == "nocommands":
		return s.commands.apply("-@all")
	case word[0] == '+', word[0] == '-':
		return s.commands.apply(word)
	case (word[0] == '~' || word[0] == '%') && s.hasAllKeysRule:
		return redisError(fmt.Sprintf(patternAfterAllFormat, "allkeys", "resetkeys", "patterns"))
	case word[0] == '~':
		return addPattern(&s.keys, rule[1:], readWrite)
	case word[0] == '%':
		letters, text, _ := strings.Cut(rule[1:], "~")
		return addPattern(&s.keys, text, map[string]catalog.Use{"r": catalog.Read, "w": catalog.Write, "rw": readWrite, "wr": readWrite}[lower(letters)])
	case word[0] == '&' && matchesAllNames(s.channels):
		return redisError(fmt.Sprintf(patternAfterAllFormat, "allchannels", "resetchannels", "channels"))
	case word[0] == '&':
		return addPattern(&s.channels, rule[1:], readWrite)
	default:
		return errSyntax
	}
	return nil
}

func addPattern(patterns *[]pattern, text string, use catalog.Use) error {
	if use == 0 || hasBlank(text) {
		return errSyntax
	}
	i := slices.IndexFunc(*patterns, func(p pattern) bool { return string(p.text) == text })
	if i < 0 {
		i = len(*patterns)
		*patterns = append(*patterns, newPattern(text, use))
	}
	(*patterns)[i].use |= use
	return nil
}

func (s *Selector) applyDatabases(list string) error {
	var set uint64
	for text := range strings.SplitSeq(list, ",") {
		n, err := strconv.ParseInt(text, 10, 64)
		switch {
		case err != nil:
			return errSyntax
		case n < 0 || n >= keyname.DatabaseCount:
			return errDatabase
		}
		set |= 1 << n
	}
	s.databases = set
	return nil
}

// Commands returns the rules for commands.
func (s *Selector) Commands() []string { return s.commands.rules() }

// Keys returns the rules for keys.
func (s *Selector) Keys() (rules []string) {
	for _, p := range s.keys {
		rule := keyRule(p.use, string(p.text))
		if rule == "~*" && !s.hasAllKeysRule {
			rule = "%RW~*"
		}
		rules = append(rules, rule)
	}
	return rules
}

func keyRule(use catalog.Use, text string) string {
	return [...]string{"%R~", "%R~", "%W~", "~"}[use] + text
}

// Channels returns the rules for channels.
func (s *Selector) Channels() (rules []string) {
	for _, p := range s.channels {
		rules = append(rules, "&"+string(p.text))
	}
	return rules
}

// Databases returns the rule for databases, or "" if the selector allows all of them.
func (s *Selector) Databases() string {
	switch s.databases {
	case allDatabases:
		return ""
	case 0:
		return "resetdbs"
	}
	var numbers []string
	for db := range keyname.DatabaseCount {
		if s.allowsDatabase(db) {
			numbers = append(numbers, strconv.Itoa(db))
		}
	}
	return "db=" + strings.Join(numbers, ",")
}

func (s *Selector) allowsDatabase(db int) bool { return s.databases>>db&1 != 0 }

func (s *Selector) rules() []string {
	rules := s.Keys()
	if !matchesAllNames(s.channels) {
		rules = append(rules, "resetchannels")
	}
	rules = append(rules, s.Channels()...)
	if rule := s.Databases(); rule != "" {
		rules = append(rules, rule)
	}
	return append(rules, s.Commands()...)
}
