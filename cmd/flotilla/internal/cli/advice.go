package cli

import (
	"fmt"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
)

// People who do not know the commands try those of other tools. This file names the command or flag that they need. It
// never runs one.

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
	"health": "status --check", "endpoint": "status --check", "cluster init": "init", "member": "node list",
	"snapshot": "backup create", "snapshot restore": "backup restore", "drain": "node drain", "kill": "dev kill",

	"explain key": "shard locate", "explain user": "user get", "explain config": "config show",
	"node show": "explain node", "group show": "explain group", "shard show": "explain shard",
	"node undrain": "node drain --back", "move shard": "shard move", "move start": "shard move",
	"move replica": "group move-replica", "move leader": "group transfer-leader",
	"config set": "settings set", "config list": "settings", "settings list": "settings", "settings show": "settings",
	"dev status": "status", "dev list": "node list", "dev remove": "node remove", "dev drain": "node drain", "dev up": "dev",
}

// suggestFor has the words for which cobra suggests a command, by the command's name. Cobra itself finds similar names.
var suggestFor = map[string][]string{
	"put": {"set", "write"}, "get": {"read", "show"}, "del": {"delete", "remove", "rm"}, "scan": {"keys", "list", "ls"},
	"status": {"show", "info", "ping", "cluster"}, "start": {"serve", "server", "run"},
	"list": {"ls", "show", "status"}, "remove": {"delete", "del", "rm"}, "delete": {"remove", "del", "rm"},
	"add": {"create", "new"}, "create": {"add", "new"}, "set": {"add", "create"},
	"locate": {"find"}, "drain": {"decommission"}, "move": {"pin"}, "cancel": {"stop", "abort"}, "transfer-leader": {"leader"},
}

// AddSuggestions sets SuggestFor in all commands below c.
func AddSuggestions(c *cobra.Command) {
	for _, sub := range c.Commands() {
		sub.SuggestFor = suggestFor[sub.Name()]
		AddSuggestions(sub)
	}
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
	"flotilla move":       `"flotilla shard move SHARDS GROUP" moves shards`,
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

// suggestFlags returns the flags of a command that an unknown name may mean.
func suggestFlags(c *cobra.Command, name string) (meant []string) {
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

// AdviseOnCommand returns the advice of the tables for a refused command line. It returns "" if they have none, or if the
// line names a command and the mistake is in the arguments.
func AdviseOnCommand(root *cobra.Command, line []string) string {
	c, words := leadingWords(root, line)
	depth := len(strings.Fields(c.CommandPath())) - 1
	for n := min(2, len(words)); n > depth; n-- {
		typed := strings.Join(words[:n], " ")
		if advice := AdviceByWords[strings.ToLower(typed)]; advice != "" {
			return fmt.Sprintf("unknown command %q: %s", typed, advice)
		}
		if command := CommandByWords[strings.ToLower(typed)]; command != "" {
			return fmt.Sprintf(`unknown command %q: did you mean "flotilla %s"?`, typed, command)
		}
	}
	return ""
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
