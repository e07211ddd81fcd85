package resp

import (
	"strings"

	"github.com/flotilla-kv/flotilla/internal/keys/catalog"
	"github.com/flotilla-kv/flotilla/internal/keys/glob"
	"github.com/flotilla-kv/flotilla/internal/keys/reply"
	"github.com/flotilla-kv/flotilla/internal/keys/syntax"
)

// commandCommand is the command COMMAND with its subcommands. It also runs without a subcommand.
func commandCommand() *command {
	return newCommand("command", "Describe commands", 0, withLargeReply(runCommand),
		newCommand("command|count", "Count the commands", 0, runCommandCount),
		newCommand("command|info", "Describe commands for clients", 0, withLargeReply(runCommandInfo)),
		newCommand("command|docs", "Describe commands for people", 0, withLargeReply(runCommandDocs)),
		newCommand("command|list", "Names of the commands", 0, withLargeReply(runCommandList)),
		newCommand("command|getkeys", "Keys in a command", 0, runCommandGetKeys),
		newCommand("command|getkeysandflags", "Keys in a command, and how it uses them", 0, runCommandGetKeysAndFlags),
		newCommand("command|help", "Describe COMMAND's subcommands", 0, help(
			"(no subcommand)", "    Describe every command.",
			"COUNT", "    Count the commands.",
			"LIST", "    List the names of the commands.",
			"INFO [<name> ...]", "    Return the arity, flags and key positions of commands.",
			"DOCS [<name> ...]", "    Return the summaries of commands.",
			"GETKEYS <command> [<argument> ...]", "    Return the arguments that are keys.",
			"GETKEYSANDFLAGS <command> [<argument> ...]", "    Like GETKEYS, and say how the command uses each key.")),
	)
}

func runCommand(j *job) { replyCommandInfo(j, nil) }

func runCommandCount(j *job) { j.reply(reply.Int(int64(len(j.c.commands.all)))) }

func runCommandInfo(j *job) {
	if checkNameCount(j) {
		replyCommandInfo(j, j.args[2:])
	}
}

// commandNamesMax limits the arguments of COMMAND INFO and COMMAND DOCS, because each one adds kilobytes to the reply.
// It is well above the number of commands.
const commandNamesMax = 1024

func checkNameCount(j *job) bool {
	return len(j.args)-2 <= commandNamesMax ||
		j.failed(unsupported+"ask for at most "+itoa(commandNamesMax)+" commands at once")
}

// replyCommandInfo describes the named commands, or all if there are no names.
func replyCommandInfo(j *job, names [][]byte) {
	table := j.c.commands
	if len(names) == 0 {
		elems := make([]reply.Reply, len(table.all))
		for i, c := range table.all {
			elems[i] = c.info()
		}
		j.reply(reply.Array(elems...))
		return
	}
	elems := make([]reply.Reply, len(names))
	for i, name := range names {
		elems[i] = reply.Null()
		if c := table.findFull(name); c != nil {
			elems[i] = c.info()
		}
	}
	j.reply(reply.Array(elems...))
}

// info is the command's element of COMMAND INFO, with the fields of Redis 7.
func (c *command) info() reply.Reply {
	subs := make([]reply.Reply, len(c.subcommands))
	for i, s := range c.subcommands {
		subs[i] = s.info()
	}
	tips, specs := c.details()
	return reply.Array(
		reply.Text(c.Name), reply.Int(int64(c.Arity)), wordsReply(c.Flags),
		reply.Int(int64(c.Keys[0])), reply.Int(int64(c.Keys[1])), reply.Int(int64(c.Keys[2])),
		wordsReply(c.Categories), tips, specs, reply.Array(subs...),
	)
}

// details returns the tips and the key specifications.
func (c *command) details() (tips, specs reply.Reply) {
	tips = reply.Set(textReplies(c.entry.Tips)...)
	specs = reply.Set()
	for i := range c.entry.Specs {
		specs.Elems = append(specs.Elems, keySpec(&c.entry.Specs[i]))
	}
	return tips, specs
}

// keySpec is one key specification of COMMAND INFO.
func keySpec(s *catalog.Spec) reply.Reply {
	spec := reply.Map()
	if s.Notes != "" {
		spec = reply.Map(reply.Text("notes"), reply.Text(s.Notes))
	}
	names := map[string][]string{"index": {"index"}, "keyword": {"keyword", "startfrom"},
		"range": {"lastkey", "keystep", "limit"}, "keynum": {"keynumidx", "firstkey", "keystep"}}
	describeSearch := func(words []string) reply.Reply {
		values := reply.Map()
		for i, name := range names[words[0]] {
			value := reply.Text(words[1+i])
			if n, ok := syntax.ParseInt([]byte(words[1+i])); ok {
				value = reply.Int(n)
			}
			values.Elems = append(values.Elems, reply.Text(name), value)
		}
		return reply.Map(reply.Text("type"), reply.Text(words[0]), reply.Text("spec"), values)
	}
	spec.Elems = append(spec.Elems, reply.Text("flags"), wordsReply(s.Flags),
		reply.Text("begin_search"), describeSearch(s.Begin),
		reply.Text("find_keys"), describeSearch(s.Find))
	return spec
}

// wordsReply is a set with one status for each word.
func wordsReply(words string) reply.Reply {
	r := reply.Set()
	for _, w := range strings.Fields(words) {
		r.Elems = append(r.Elems, reply.Status(w))
	}
	return r
}

func runCommandDocs(j *job) {
	if !checkNameCount(j) {
		return
	}
	table := j.c.commands
	var elems []reply.Reply
	if len(j.args) == 2 {
		for _, c := range table.all {
			elems = append(elems, reply.Text(c.Name), c.docs())
		}
	}
	for _, name := range j.args[2:] {
		if c := table.findFull(name); c != nil {
			elems = append(elems, reply.Text(c.Name), c.docs())
		}
	}
	j.reply(reply.Map(elems...))
}

func (c *command) docs() reply.Reply {
	elems := []reply.Reply{
		reply.Text("summary"), reply.Text(c.Summary),
		reply.Text("since"), reply.Text(c.Since),
		reply.Text("group"), reply.Text(c.Group),
	}
	if len(c.subcommands) > 0 {
		var subs []reply.Reply
		for _, s := range c.subcommands {
			subs = append(subs, reply.Text(s.Name), s.docs())
		}
		elems = append(elems, reply.Text("subcommands"), reply.Map(subs...))
	}
	return reply.Map(elems...)
}

func runCommandList(j *job) {
	matches := func(*command) bool { return true }
	if args := j.args[2:]; len(args) > 0 {
		if len(args) != 3 || !syntax.IsWord(args[0], "filterby") {
			j.fail(errSyntax)
			return
		}
		switch value := args[2]; {
		case syntax.IsWord(args[1], "module"):
			matches = func(*command) bool { return false }
		case syntax.IsWord(args[1], "aclcat"):
			category := "@" + strings.ToLower(string(value))
			matches = func(c *command) bool { return strings.Contains(c.Categories+" ", category+" ") }
		case syntax.IsWord(args[1], "pattern"):
			matches = func(c *command) bool { return glob.Match(lowerOf(value), []byte(c.Name)) }
		default:
			j.fail(errSyntax)
			return
		}
	}
	names := [][]byte{}
	j.c.commands.forEach(func(c *command) {
		if matches(c) {
			names = append(names, []byte(c.Name))
		}
	})
	j.reply(reply.Bulks(names))
}

func runCommandGetKeys(j *job) {
	if c, keyPositions := keysOfCall(j); c != nil {
		j.reply(reply.Bulks(argsAt(j.args[2:], keyPositions)))
	}
}

func runCommandGetKeysAndFlags(j *job) {
	c, _ := keysOfCall(j)
	if c == nil {
		return
	}
	args := j.args[2:]
	var list reply.Builder
	for _, key := range c.AppendKeys(nil, args) {
		list.Add(reply.Array(reply.Bulk(args[key.At]), wordsReply(catalog.FlagsOf(c.Entry, key))))
	}
	j.reply(list.Reply(reply.KindArray))
}

// keysOfCall returns the command that follows COMMAND GETKEYS, and the positions of its keys. If the command is nil, the
// reply is an error.
func keysOfCall(j *job) (*command, []int) {
	args := j.args[2:]
	c, _ := j.c.commands.lookup(args)
	switch {
	case c == nil && catalog.Find(args) != nil && j.c.commands.find(args[0]) != nil:
		j.fail("ERR Invalid number of arguments specified for command")
	case c == nil:
		j.fail("ERR Invalid command specified")
	case c.Keys[0] == 0 && c.FindKeys == nil:
		j.fail("ERR The command has no key arguments")
	default:
		if keyPositions, ok := c.KeysOf(args); ok || c.Has("no_mandatory_keys") {
			return c, keyPositions
		}
		j.fail("ERR Invalid arguments specified for command")
	}
	return nil, nil
}
