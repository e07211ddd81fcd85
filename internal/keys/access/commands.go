package access

import (
	"errors"
	"slices"
	"strings"

	"github.com/flotilla-kv/flotilla/internal/keys/catalog"
)

// Categories returns the names of the categories of commands.
func Categories() []string {
	return strings.Fields("keyspace read write set sortedset list hash string bitmap hyperloglog geo stream pubsub admin fast slow blocking " +
		"dangerous connection transaction scripting operate")
}

// commandSet has a bit for each entry of the catalog.
type commandSet [8]uint64

func (s *commandSet) has(e *catalog.Entry) bool { return s[e.ID/64]>>(e.ID%64)&1 != 0 }

// add adds a command with its subcommands.
func (s *commandSet) add(e *catalog.Entry) {
	s[e.ID/64] |= 1 << (e.ID % 64)
	for _, sub := range e.Subs {
		s.add(sub)
	}
}

// categories has the commands of each category, and of "all".
var categories = func() map[string]commandSet {
	sets := make(map[string]commandSet)
	for _, e := range catalog.All() {
		for _, name := range strings.Fields(e.Categories + " @all") {
			set := sets[name[1:]]
			set.add(e)
			sets[name[1:]] = set
		}
	}
	return sets
}()

// commandRules are the rules of a selector that begin with + or -. They are kept as they were given, not only as their result, so that a
// category also has the commands of later releases.
type commandRules struct {
	all     bool // they follow +@all, not -@all
	list    []commandRule
	allowed commandSet // the result
}

type commandRule struct {
	allows bool
	name   string // of a command, or of a category with its @
	set    commandSet

	// A rule such as +select|0 allows only one first argument. Its set is empty.
	of    *catalog.Entry
	first string // in lower case
}

func (c *commandRules) allowsAll() bool { return c.all && len(c.list) == 0 }

func (c *commandRules) allows(e *catalog.Entry, args [][]byte) bool {
	return c.allowed.has(e) || len(args) > 1 && slices.ContainsFunc(c.list, func(r commandRule) bool {
		return r.of == e && len(r.first) == len(args[1]) && r.first == lower(string(args[1]))
	})
}

// apply applies a rule in lower case.
func (c *commandRules) apply(rule string) error {
	r, err := parseCommandRule(rule)
	switch {
	case err != nil:
		return err
	case r.name == "@all":
		c.all, c.list = r.allows, nil
		c.evaluate()
		return nil
	}
	rules, subs := len(c.list), r.name+"|"
	c.list = slices.DeleteFunc(c.list, func(earlier commandRule) bool {
		return earlier.name == r.name || strings.HasPrefix(earlier.name, subs) || earlier.of != nil && r.set.has(earlier.of)
	})
	if len(c.list) < rules {
		c.evaluate()
	}
	before := c.allowed
	r.applyTo(&c.allowed)
	if c.allowed != before || r.name[0] == '@' || r.of != nil && !before.has(r.of) { // otherwise it adds nothing
		c.list = append(c.list, r)
	}
	return nil
}

func (c *commandRules) evaluate() {
	c.allowed = commandSet{}
	if c.all {
		c.allowed = categories["all"]
	}
	for i := range c.list {
		c.list[i].applyTo(&c.allowed)
	}
}

func (r *commandRule) applyTo(allowed *commandSet) {
	for word, bits := range r.set {
		if allowed[word] &^= bits; r.allows {
			allowed[word] |= bits
		}
	}
}

func parseCommandRule(rule string) (commandRule, error) {
	r := commandRule{allows: rule[0] == '+', name: rule[1:]}
	if category, is := strings.CutPrefix(r.name, "@"); is {
		if r.set, is = categories[category]; !is {
			return r, errUnknown
		}
		return r, nil
	}
	if e := catalog.Named(r.name); e != nil {
		r.set.add(e)
		return r, nil
	}
	bar := strings.LastIndexByte(r.name, '|')
	if bar < 0 || !r.allows {
		return r, errUnknown
	}
	r.of, r.first = catalog.Named(r.name[:bar]), r.name[bar+1:]
	switch {
	case r.of == nil:
		return r, errUnknown
	case strings.Contains(r.of.Name, "|"):
		return r, redisError("Allowing first-arg of a subcommand is not supported")
	case r.first == "":
		return r, errSyntax
	case len(r.of.Subs) > 0:
		return r, errUnknown
	case hasBlank(r.first):
		return r, errors.New("a first argument cannot have spaces or null characters")
	}
	return r, nil
}

func (c *commandRules) rules() []string {
	sign := map[bool]string{true: "+", false: "-"}
	rules := []string{sign[c.all] + "@all"}
	for i := range c.list {
		rules = append(rules, sign[c.list[i].allows]+c.list[i].name)
	}
	return rules
}
