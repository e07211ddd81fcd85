package cli

import (
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
)

// People who do not know the commands guess them: from the other order of the words, from another tool, or from a
// similar command. This file names the command or flag that they have meant. It never runs one.

const (
	addNodeAdvice   = `a node joins by itself: run "flotilla start" with --join, or "flotilla dev add" in a development cluster`
	stopNodeAdvice  = `send SIGTERM to the node's process after "flotilla node can-stop", or run "flotilla dev kill NODE" in a development cluster`
	startNodeAdvice = `run "flotilla start" on the node's machine, or "flotilla dev start NODE" in a development cluster`
	stopDevAdvice   = `Ctrl-C stops a development cluster, and "flotilla dev kill NODE" one of its nodes`
	redisAdvice     = "this is a command of Redis: send it with redis-cli to the Redis port, which is 2 above the gRPC port"
)

// AdviceByWords has advice for the first words of a command line, if no single command does what they ask for.
var AdviceByWords = map[string]string{
	"node add": addNodeAdvice, "node join": addNodeAdvice, "join": addNodeAdvice,
	"node stop": stopNodeAdvice, "node kill": stopNodeAdvice, "stop": stopNodeAdvice,
	"node start": startNodeAdvice, "node restart": startNodeAdvice, "restart": startNodeAdvice,
	"dev stop": stopDevAdvice, "dev down": stopDevAdvice,
	"dev restart":  `run "flotilla dev kill NODE", and then "flotilla dev start NODE"`,
	"dev load":     `start the cluster with "flotilla dev --load", or run "flotilla bench"`,
	"explain move": `"flotilla move list" shows the shard of a move, and "flotilla explain shard SHARD" its reasons`,
	"move show":    `"flotilla move list" shows all recent moves, and "flotilla explain shard SHARD" the reasons for one`,
	"shard add":    `the number of shards is fixed: "flotilla group add" adds groups, and "flotilla follow --help" says how to get more shards`,
	"shard split":  `the number of shards is fixed: "flotilla shard move" gives a busy shard another group`,
	"rebalance":    `the cluster balances itself: "flotilla plan" shows what it will do, and "flotilla move wait --balanced" waits for that`,
	"balance":      `the cluster balances itself: "flotilla plan" shows what it will do, and "flotilla move wait --balanced" waits for that`,
	"logs":         `a node logs to its standard error, and "flotilla events" shows what the cluster has decided`,

	"hget": redisAdvice, "hset": redisAdvice, "lpush": redisAdvice, "rpush": redisAdvice, "sadd": redisAdvice, "zadd": redisAdvice,
	"mget": redisAdvice, "mset": redisAdvice, "expire": redisAdvice, "ttl": redisAdvice, "exists": redisAdvice, "flushall": redisAdvice,
}

// CommandByWords has the command that replaces the first words of a command line.
var CommandByWords = map[string]string{
	"set": "put", "write": "put", "read": "get", "remove": "del", "keys": "scan", "list": "scan",
	"show": "status", "ping": "status", "health": "status --check", "cluster": "status", "cluster show": "status", "cluster init": "init",
	"member": "node list", "member list": "node list", "endpoint": "status --check", "endpoint health": "status --check", "endpoint show": "status",
	"serve": "start", "server": "start", "run": "start", "snapshot": "backup create", "snapshot save": "backup create", "snapshot restore": "backup restore",

	"explain key": "shard locate", "key locate": "shard locate", "shard find": "shard locate", "explain user": "user get", "explain config": "config show",
	"node show": "explain node", "group show": "explain group", "shard show": "explain shard",
	"node explain": "explain node", "group explain": "explain group", "shard explain": "explain shard",
	"node undrain": "node drain --back", "node decommission": "node drain", "shard pin": "shard move",
	"group move": "group move-replica", "move replica": "group move-replica", "move leader": "group transfer-leader", "group leader": "group transfer-leader",
	"move start": "shard move", "move stop": "move cancel", "move abort": "move cancel",
	"config set": "settings set", "config list": "settings", "settings list": "settings", "settings show": "settings",
	"user add": "user set", "user show": "user get", "backup add": "backup create", "backup show": "backup list", "etcd show": "etcd list",
	"dev show": "status", "dev list": "node list", "dev remove": "node remove", "dev drain": "node drain", "dev up": "dev",
}

// AdviceOnArguments has advice for the commands to which people give an argument that they do not take.
var AdviceOnArguments = map[string]string{
	"flotilla start":      `"flotilla dev start NODE" starts a node of a development cluster`,
	"flotilla dev":        "--nodes sets the number of nodes",
	"flotilla status":     `"flotilla explain" shows one node, group or shard`,
	"flotilla node list":  `"flotilla explain node NODE" shows one node`,
	"flotilla group list": `"flotilla explain group GROUP" shows one group`,
	"flotilla shard list": `"flotilla explain shard SHARD" shows one shard`,
	"flotilla verify":     "--node and --group limit the checks",
	"flotilla move pause": "--for sets the time",
	"flotilla shard move": `separate several shards with commas, as in "flotilla shard move 7,9 3"`,
	"flotilla bench":      "--duration sets the time",
	"flotilla check":      "--duration sets the time",
	"flotilla settings":   `without arguments, "flotilla settings" shows all settings`,
}

// withArgumentAdvice appends the advice for an argument that a command does not take, if there is any.
func withArgumentAdvice(c *cobra.Command, err error) error {
	if advice := AdviceOnArguments[c.CommandPath()]; advice != "" {
		return Usagef("%v; %s", err, advice)
	}
	return err
}

// flagsByAlias has the flags that may stand for a flag of another tool. The first one that a command has is meant.
var flagsByAlias = map[string][]string{
	"host": {"listen", "server"}, "port": {"base-port", "listen", "server"}, "addr": {"listen", "server"}, "address": {"listen", "server"},
	"endpoint": {"server"}, "endpoints": {"server"}, "url": {"server"}, "peers": {"join"}, "seeds": {"join"},
	"format": {"output"}, "cacert": {"tls-ca"}, "cert": {"tls-cert"}, "expire": {"ttl"}, "count": {"limit"},
}

// guessFlags returns the flags of a command that an unknown name may mean.
func guessFlags(c *cobra.Command, name string) (meant []string) {
	if name == "json" && c.Flag("output") != nil {
		return []string{"-o json"}
	}
	for _, flag := range flagsByAlias[name] {
		if c.Flag(flag) != nil {
			return []string{"--" + flag}
		}
	}
	const lettersMin = 3 // A shorter name is a part of too many flags.
	name = strings.ReplaceAll(strings.ToLower(name), "_", "-")
	c.Flags().VisitAll(func(f *pflag.Flag) {
		isSimilar := strings.Contains(f.Name, name) || name == f.Name+"s" || name == strings.ReplaceAll(f.Name, "-", "")
		if isSimilar && len(name) >= lettersMin && !f.Hidden {
			meant = append(meant, "--"+f.Name)
		}
	})
	return meant
}

// synonyms lists words that mean the same in a command. The first of each list is the one in the tables above.
var synonyms = [][]string{
	{"list", "ls"},
	{"remove", "delete", "rm", "del"},
	{"add", "create", "new"},
	{"show", "get", "status", "info", "describe", "inspect"},
}

// normalWord returns the word that stands for all synonyms of a word, and for the plural of a subject.
func normalWord(word string) string {
	word = strings.ToLower(word)
	for _, words := range synonyms {
		if slices.Contains(words, word) {
			return words[0]
		}
	}
	if word == "setting" {
		return "settings"
	}
	if subject := strings.TrimSuffix(word, "s"); slices.Contains([]string{"node", "group", "shard", "move", "user", "backup", "etcd", "config", "member"}, subject) {
		return subject
	}
	return word
}

// AdviseOnCommand says which command a refused command line has meant. It returns "" if it cannot tell, or if the line
// names a command and the mistake is in the arguments.
func AdviseOnCommand(root *cobra.Command, line []string) string {
	c, words := leadingWords(root, line)
	depth := len(strings.Fields(c.CommandPath())) - 1
	if len(words) == depth || depth > 1 {
		return ""
	}
	takesArguments := !c.HasSubCommands() || c.Use != c.Name()
	meant, advice := guess(root, words, takesArguments)
	mistake := fmt.Sprintf("unknown command %q", strings.Join(words[:depth+1], " "))
	switch {
	case advice != "":
		return mistake + ": " + advice
	case len(meant) == 0:
		return ""
	}
	for i, command := range meant {
		meant[i] = `"flotilla ` + command + `"`
	}
	return mistake + ": did you mean " + JoinWords(meant, "or") + "?"
}

// leadingWords returns the command that a line leads to, and the words of the line that are neither flags nor their values.
// They end at the first unknown flag, which may or may not have a value.
func leadingWords(root *cobra.Command, line []string) (c *cobra.Command, words []string) {
	c, rest, _ := root.Find(line) // After an error, c is the root.
	words = strings.Fields(c.CommandPath())[1:]
	for ; len(rest) > 0; rest = rest[1:] {
		if !strings.HasPrefix(rest[0], "-") {
			words = append(words, rest[0])
			continue
		}
		name, _, hasValue := strings.Cut(strings.TrimPrefix(rest[0], "--"), "=")
		flag := c.Flag(name)
		if flag == nil {
			break
		}
		if !hasValue && flag.NoOptDefVal == "" && len(rest) > 1 {
			rest = rest[1:]
		}
	}
	return c, words
}

// guess returns the commands that the words may mean, with their arguments, or else advice. If the words name a command
// that takes arguments, only a pair of words can mean another one.
func guess(root *cobra.Command, words []string, takesArguments bool) (meant []string, advice string) {
	first := normalWord(words[0])
	if len(words) > 1 {
		second, args := normalWord(words[1]), words[2:]
		for _, pair := range [][2]string{{first, second}, {second, first}} {
			if command, advice := meaningOfPair(root, pair[0], pair[1]); command != "" || advice != "" {
				return withArguments(root, command, args), advice
			}
			if takesArguments {
				return nil, ""
			}
		}
		if _, err := strconv.Atoi(words[1][:min(1, len(words[1]))]); err == nil && first == "move" {
			return withArguments(root, "shard move", words[1:]), ""
		}
		if parent := child(root, first); parent != nil && parent.HasSubCommands() {
			parent.SuggestionsMinimumDistance = 1
			for _, name := range parent.SuggestionsFor(words[1]) {
				meant = append(meant, withArguments(root, parent.Name()+" "+name, args)...)
			}
			return meant, ""
		}
	}
	if command, advice := CommandByWords[first], AdviceByWords[first]; command != "" || advice != "" {
		return withArguments(root, command, words[1:]), advice
	}
	if c := child(root, first); c != nil { // The word is a plural, or has capital letters.
		if child(c, "list") != nil {
			return []string{c.Name() + " list"}, ""
		}
		return withArguments(root, c.Name(), words[1:]), ""
	}
	for _, parent := range root.Commands() { // The word may be a subcommand whose parent was left out.
		if c := child(parent, first); c != nil {
			meant = append(meant, withArguments(root, parent.Name()+" "+c.Name(), words[1:])...)
		}
	}
	return meant, ""
}

// meaningOfPair returns the command or the advice for a pair of normal words.
func meaningOfPair(root *cobra.Command, subject, verb string) (command, advice string) {
	if command, advice := CommandByWords[subject+" "+verb], AdviceByWords[subject+" "+verb]; command != "" || advice != "" {
		return command, advice
	}
	if parent := child(root, subject); parent != nil && child(parent, verb) != nil {
		return parent.Name() + " " + child(parent, verb).Name(), ""
	}
	return "", ""
}

// child returns the subcommand that has a normal word as its name, or nil.
func child(parent *cobra.Command, word string) *cobra.Command {
	for _, c := range parent.Commands() {
		if normalWord(c.Name()) == word {
			return c
		}
	}
	return nil
}

// withArguments returns a list with the command, or an empty one if there is no command. It appends the arguments if the
// command takes them, and if they are safe to repeat.
func withArguments(root *cobra.Command, command string, args []string) []string {
	if command == "" {
		return nil
	}
	c, own, _ := root.Find(strings.Fields(command))
	own = slices.DeleteFunc(own, func(word string) bool { return strings.HasPrefix(word, "-") })
	isExplain := c.Name() == "explain"
	switch {
	case isExplain && len(args) == 0:
		return []string{strings.TrimPrefix(command, "explain ") + " list"}
	case c.ValidateArgs(slices.Concat(own, args)) != nil, c.Annotations[TakesDashes] != "", slices.ContainsFunc(args, needsQuotes):
		return []string{command} // The rules of a user may have a password.
	}
	return []string{strings.Join(slices.Concat([]string{command}, args), " ")}
}

// needsQuotes reports whether a shell or a terminal may change an argument.
func needsQuotes(arg string) bool {
	const plain = "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789-_.,:/"
	return arg == "" || strings.Trim(arg, plain) != ""
}
