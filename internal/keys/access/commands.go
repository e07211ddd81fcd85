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

// categories maps the name of each category, including "all", to its commands.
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

// commandRules holds the rules of a selector that begin with + or -. It keeps the rules themselves as well as the
// resulting set, so that a rule for a category also covers commands that later releases add.
type commandRules struct {
	// startsFromAll is true if the rules in list start from +@all, and false if they start from -@all.
	startsFromAll bool
	list          []commandRule
	// allowed is the set of commands that results from startsFromAll and list.
	allowed commandSet
}

type commandRule struct {
	isAllowRule bool
	// name is the name of a command, or of a category including its @.
	name string
	set  commandSet

	// The fields command and firstArg are set for a rule such as +select|0, which allows a command only with a certain
	// first argument. firstArg is in lower case. For such a rule, the field set is empty.
	command  *catalog.Entry
	firstArg string
}

func (c *commandRules) allowsAll() bool { return c.startsFromAll && len(c.list) == 0 }

func (c *commandRules) allows(e *catalog.Entry, args [][]byte) bool {
	if c.allowed.has(e) {
		return true
	}
	return len(args) > 1 && slices.ContainsFunc(c.list, func(r commandRule) bool {
		return r.command == e && len(r.firstArg) == len(args[1]) && r.firstArg == lower(string(args[1]))
	})
}

// apply applies a rule, which must be in lower case.
func (c *commandRules) apply(rule string) error {
	r, err := parseCommandRule(rule)
	switch {
	case err != nil:
		return err
	case r.name == "@all":
		c.startsFromAll = r.isAllowRule
		c.list = nil
		c.evaluate()
		return nil
	}
	countBefore := len(c.list)
	subcommandPrefix := r.name + "|"
	c.list = slices.DeleteFunc(c.list, func(oldRule commandRule) bool {
		if oldRule.name == r.name || strings.HasPrefix(oldRule.name, subcommandPrefix) {
			return true
		}
		return oldRule.command != nil && r.set.has(oldRule.command)
	})
	if len(c.list) < countBefore {
		c.evaluate()
	}
	allowedBefore := c.allowed
	r.applyTo(&c.allowed)
	// Keep the rule only if it has an effect, or names a category, which may grow in a later release.
	isForDeniedCommand := r.command != nil && !allowedBefore.has(r.command)
	if c.allowed != allowedBefore || r.name[0] == '@' || isForDeniedCommand {
		c.list = append(c.list, r)
	}
	return nil
}

// evaluate recomputes c.allowed from the rules.
func (c *commandRules) evaluate() {
	c.allowed = commandSet{}
	if c.startsFromAll {
		c.allowed = categories["all"]
	}
	for i := range c.list {
		c.list[i].applyTo(&c.allowed)
	}
}

func (r *commandRule) applyTo(allowed *commandSet) {
	for word, bits := range r.set {
		allowed[word] &^= bits
		if r.isAllowRule {
			allowed[word] |= bits
		}
	}
}

func parseCommandRule(rule string) (commandRule, error) {
	r := commandRule{isAllowRule: rule[0] == '+', name: rule[1:]}
	if category, ok := strings.CutPrefix(r.name, "@"); ok {
		r.set, ok = categories[category]
		if !ok {
			return r, errUnknown
		}
		return r, nil
	}
	if e := catalog.ByName(r.name); e != nil {
		r.set.add(e)
		return r, nil
	}
	separatorIndex := strings.LastIndexByte(r.name, '|')
	if separatorIndex < 0 || !r.isAllowRule {
		return r, errUnknown
	}
	r.command = catalog.ByName(r.name[:separatorIndex])
	r.firstArg = r.name[separatorIndex+1:]
	switch {
	case r.command == nil:
		return r, errUnknown
	case strings.Contains(r.command.Name, "|"):
		return r, redisError("Allowing first-arg of a subcommand is not supported")
	case r.firstArg == "":
		return r, errSyntax
	case len(r.command.Subs) > 0:
		return r, errUnknown
	case hasBlank(r.firstArg):
		return r, errors.New("a first argument cannot have spaces or null characters")
	}
	return r, nil
}

func (c *commandRules) rules() []string {
	sign := map[bool]string{true: "+", false: "-"}
	rules := []string{sign[c.startsFromAll] + "@all"}
	for i := range c.list {
		rules = append(rules, sign[c.list[i].isAllowRule]+c.list[i].name)
	}
	return rules
}
