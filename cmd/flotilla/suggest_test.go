package main

import (
	"maps"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/cli"
)

func TestAWrongCommandLeadsToTheRightOne(t *testing.T) {
	for line, want := range map[string]string{
		"node add":                     `"flotilla start" with --join, or "flotilla dev add"`,
		"node join n4 --listen :1":     `"flotilla start" with --join`,
		"move 7 3":                     `"flotilla shard move SHARDS GROUP"`,
		"--server h:1 move shard 7 3":  `did you mean "flotilla shard move"?`,
		"explain key apples":           `did you mean "flotilla shard locate"?`,
		"explain shard apples":         `"flotilla shard locate KEY"`,
		"explain move 8":               `"flotilla move list" shows the shard of a move`,
		"explain 7":                    `missing shard, group, node or decision before "7"`,
		"explain shard":                "missing ID",
		"explain nonsense x":           `unknown subject "nonsense"`,
		"nodes":                        "did you mean node?",
		"node rm n2":                   "did you mean flotilla node remove?",
		"node status":                  "did you mean flotilla node list?",
		"shard show 7":                 `did you mean "flotilla explain shard"?`,
		"kill node2":                   `did you mean "flotilla dev kill"?`,
		"SET a 1":                      "put",
		"delete a":                     "did you mean del?",
		"user add app on >secret":      "did you mean flotilla user set?",
		"config set replicas 5":        `did you mean "flotilla settings set"?`,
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

func TestSuggestionsNameOnlyCommandsThatExist(t *testing.T) {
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
