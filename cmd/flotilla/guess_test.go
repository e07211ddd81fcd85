package main

import (
	"maps"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/cli"
)

func TestAGuessedCommandLeadsToTheRightOne(t *testing.T) {
	for line, want := range map[string]string{
		"node add":                     `"flotilla start" with --join, or "flotilla dev add"`,
		"node create n4 --listen :1":   `"flotilla start" with --join`,
		"add node":                     `"flotilla start" with --join`,
		"move 7 3":                     `did you mean "flotilla shard move 7 3"?`,
		"move 0-63,100 3 --wait":       `did you mean "flotilla shard move 0-63,100 3"?`,
		"--server h:1 move shard 7 3":  `did you mean "flotilla shard move 7 3"?`,
		"explain key apples":           `did you mean "flotilla shard locate apples"?`,
		"explain key $HOME":            `did you mean "flotilla shard locate"?`,
		"explain shard apples":         `"flotilla shard locate KEY"`,
		"explain move 8":               `"flotilla move list" shows the shard of a move`,
		"explain 7":                    `missing shard, group, node or decision before "7"`,
		"explain shard":                "missing ID",
		"explain nonsense x":           `unknown subject "nonsense"`,
		"nodes":                        `did you mean "flotilla node list"?`,
		"list groups":                  `did you mean "flotilla group list"?`,
		"node rm n2":                   `did you mean "flotilla node remove n2"?`,
		"node status":                  `did you mean "flotilla node list"?`,
		"shard info 7":                 `did you mean "flotilla explain shard 7"?`,
		"drain n2":                     `did you mean "flotilla node drain n2" or "flotilla partitions drain"?`,
		"kill node2":                   `did you mean "flotilla dev kill node2"?`,
		"SET a 1":                      `did you mean "flotilla put a 1"?`,
		"delete a":                     `did you mean "flotilla del a"?`,
		"user add app on >secret":      `did you mean "flotilla user set"?`,
		"config set replicas 5":        `did you mean "flotilla settings set replicas 5"?`,
		"hset h f v":                   "redis-cli",
		"start node2":                  `"flotilla dev start NODE"`,
		"move pause 2h":                "--for sets the time",
		"shard move 7 to 3":            `as in "flotilla shard move 7,9 3"`,
		"verify node1":                 "--node and --group",
		"settings set replicas":        "missing VALUE",
		"status --json":                "did you mean -o json?",
		"get a --endpoints h:1":        "did you mean --server?",
		"dev --port 8000":              "did you mean --base-port?",
		"dev --node 5":                 "did you mean --nodes?",
		"start --datadir d":            "did you mean --data-dir?",
		"dev stop":                     "Ctrl-C",
		"get node list":                `unexpected argument "list"; usage: flotilla get KEY`,
		"node remove n1 n2":            `unexpected argument "n2"`,
		"put list nodes --nonsense":    "unknown flag: --nonsense",
		"explain node n2 --nonsense":   "unknown flag: --nonsense",
		"explain shard 7 more":         `unexpected argument "more"`,
		"import list nodes --nonsense": "unknown flag: --nonsense",
	} {
		code, out, stderr := runCommand(t, append(strings.Fields(line), "--server", closedPort)...)
		if code != exitUsage || out != "" || strings.Count(stderr, "\n") != 1 || !strings.Contains(stderr, want) {
			t.Errorf("%s: exit %d, %q, %q; want one line with %q", line, code, out, stderr, want)
		}
	}
}

func TestGuessesNameOnlyCommandsThatExist(t *testing.T) {
	root := newRootCommand()
	commands := slices.Collect(maps.Values(cli.CommandByWords))
	quoted := regexp.MustCompile(`"flotilla ([^"]*)"`)
	for _, advice := range slices.AppendSeq(slices.Collect(maps.Values(cli.AdviceByWords)), maps.Values(cli.AdviceOnArguments)) {
		for _, match := range quoted.FindAllStringSubmatch(advice, -1) {
			commands = append(commands, match[1])
		}
	}
	for _, command := range commands {
		c, rest, err := root.Find(strings.Fields(command))
		if err != nil || c == root {
			t.Fatalf("%s: %v", command, err)
		}
		c.InitDefaultHelpFlag()
		if err := c.ParseFlags(rest); err != nil || (c.Use == c.Name() && c.Flags().NArg() > 0) {
			t.Errorf("%s is no command: %v", command, err)
		}
	}
}
