package main

import (
	"strings"
	"testing"
)

// TestUsageErrors checks that an invalid command line yields one line that names the mistake and the correct usage.
func TestUsageErrors(t *testing.T) {
	for _, test := range []struct{ line, want string }{
		{"put a", "missing VALUE; usage: flotilla put KEY VALUE (see flotilla put --help)"},
		{"put", "missing KEY and VALUE; usage: flotilla put KEY VALUE (see flotilla put --help)"},
		{"put a b c", `unexpected argument "c"; usage: flotilla put KEY VALUE (see flotilla put --help)`},
		{"del", "missing KEY...; usage: flotilla del KEY..., or flotilla del --prefix PREFIX (see flotilla del --help)"},
		{"incr a 1 2", `unexpected argument "2"; usage: flotilla incr KEY [BY] (see flotilla incr --help)`},
		{"incr a -3", "-3 was read as a flag: write -- before a negative number, such as -- -3 (see flotilla incr --help)"},
		{"group transfer-leader 2", "missing NODE; usage: flotilla group transfer-leader GROUP NODE (see flotilla group transfer-leader --help)"},
		{"status --check -o yaml", `-o "yaml": want table or json (see flotilla status --help)`},
		{"shard list --hot -o yaml", `-o "yaml": want table or json (see flotilla shard list --help)`},
		{"explain shard", "missing ID; usage: flotilla explain shard|group|node|decision ID (see flotilla explain --help)"},
		{"statsu", `unknown command "statsu": did you mean status? (see flotilla --help)`},
		{"nonsense", `unknown command "nonsense" (see flotilla --help)`},
		{"node lst", `unknown command "lst": did you mean flotilla node list? (see flotilla node --help)`},
		{"dev nonsense", `unknown command "nonsense": want flotilla dev add, kill or start; --nodes sets the number of nodes (see flotilla dev --help)`},
		{"dev add node4", `N "node4": want the number of nodes to add, 1 or higher (see flotilla dev add --help)`},
		{"dev --replace-after 0", "--replace-after 0s: want at least 1s (see flotilla dev --help)"},
		{"node nonsense", `unknown command "nonsense": want flotilla node can-stop, drain, list, maintain, remove or scale (see flotilla node --help)`},
		{"node", "missing subcommand: want flotilla node can-stop, drain, list, maintain, remove or scale (see flotilla node --help)"},
		{"get a --stale 1s --follower", "--follower and --stale cannot be used together (see flotilla get --help)"},
		{"node maintain n1 --for 2d", `--for "2d": want hours, such as 48h for two days (see flotilla node maintain --help)`},
		{"get a --timeout soon", `--timeout "soon": want a duration such as 500ms, 30s or 5m (see flotilla get --help)`},
		{"get a --timeout", "--timeout needs a value (see flotilla get --help)"},
		{"get a --fast", "unknown flag: --fast (see flotilla get --help)"},
		{"plan --what-if --add-nodes 300", `--add-nodes "300": want a number from 0 to 255 (see flotilla plan --help)`},
		{"start --name n", "missing --data-dir and --listen (see flotilla start --help)"},
		{"import", "missing SOURCE...; usage: flotilla import SOURCE... (see flotilla import --help)"},
		{"import a.rdb redis://127.0.0.1:1", "a server must be the only SOURCE: for a Redis Cluster, give one of its nodes (see flotilla import --help)"},
		{"import rediss://127.0.0.1:1 --redis-cert c", "--redis-cert and --redis-key must be used together (see flotilla import --help)"},
		{"import redis://127.0.0.1:1 --redis-cert c --redis-key k", "--redis-cert needs a URL that begins with rediss:// (see flotilla import --help)"},
		{"import redis://a/3", "the URL must end after the port: all databases are copied (see flotilla import --help)"},
		{"import finish dump.rdb", "want redis://HOST:PORT, or rediss://HOST:PORT for TLS (see flotilla import finish --help)"},
		{"import a:6379 --redis-user u", `"a:6379" is taken for a file, which needs no --redis-user u: a server begins with redis:// (see flotilla import --help)`},
		{"import 127.0.0.1:1", "there is no file 127.0.0.1:1: for a server, write redis://127.0.0.1:1 (see flotilla import --help)"},
		{"init --shards 100", "--shards 100: want a power of two from 1 to 65536 (see flotilla init --help)"},
		{"init --replicas 4", "--replicas 4: want an odd number; 4 replicas tolerate no more failed nodes than 3 (see flotilla init --help)"},
	} {
		code, out, stderr := runCommand(t, strings.Fields(test.line)...)
		if code != exitUsage || out != "" || strings.Count(stderr, "\n") != 1 || stderr != "flotilla: "+test.want+"\n" {
			t.Errorf("%s: exit %d, %q, %q; want %q", test.line, code, out, stderr, test.want)
		}
	}
}
