package main

import (
	"strings"
	"testing"

	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/cli"
)

func TestRulesMayBeginWithADash(t *testing.T) {
	for line, want := range map[string]string{
		"user set app -@dangerous -object -hset":            "user set -- app -@dangerous -object -hset",
		"--server a:1 user set app -get -o json --rescue x": "user set --server a:1 -o json --rescue -- app -get x",
		"user set --password-file -f app -ojson -h":         "user set --password-file -f -ojson -h -- app",
		"user set app --generate-password -set":             "user set --generate-password -- app -set",
		"user set app -get --password-file":                 "user set --password-file",
		"explain access u --database=3 LRANGE k 0 -1":       "explain access --database=3 -- u LRANGE k 0 -1",
		"explain access u -- GET --database":                "explain access -- u GET --database",
		"incr a -3":                                         "incr a -3",
		"help user set":                                     "help user set",
	} {
		if got := strings.Join(cli.FlagsFirst(newRootCommand(), strings.Fields(line)), " "); got != want {
			t.Errorf("%s: %s; want %s", line, got, want)
		}
	}
}

func TestUserUsageErrors(t *testing.T) {
	for line, want := range map[string]string{
		"user set":                                               "missing NAME",
		"user set app":                                           "missing RULE",
		"user set app --file f":                                  `unexpected argument "app"`,
		"user set app on --password-file":                        "--password-file needs a value",
		"user set app on --password-file=":                       "--password-file is empty",
		"user set app on --pasword x":                            "unknown flag: --pasword",
		"user set app on -o yaml":                                "want table or json",
		"user set app --password-file f --generate-password":     "cannot be used together",
		"user list --rescue --tls-ca a --tls-cert b --tls-key c": "a node's certificate",
		"user set app --max-rate -1":                             `--max-rate "-1": want a whole number`,
		"user set app --max-connections 1e3":                     "or 0 for no limit",
		"user set --file f --max-rate 5":                         "cannot be used together",
		"user delete":                                            "missing NAME...",
		"access enforce --off --force":                           "cannot be used together",
		"explain access app":                                     "missing COMMAND...",
		"explain access app GET":                                 "wrong number of arguments",
		"explain access app ONCE a 1":                            "wrong number of arguments",
		"explain access app \x1b[2J":                             `'\x1b[2J' not found`,
		"explain access app flotilla put":                        "want flotilla status,",
		"explain access app --database -1 GET":                   "--database -1: want 0 to",
	} {
		if code, _, stderr := runCommand(t, strings.Fields(line)...); code != exitUsage || !strings.Contains(stderr, want) || strings.Count(stderr, "\n") != 1 {
			t.Errorf("%q: exit %d, %q; want %q", line, code, stderr, want)
		}
	}
}
