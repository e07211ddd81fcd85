package main

import (
	"strings"
	"testing"

	"github.com/flotilla-kv/flotilla/node"
)

// keys runs a scan, and returns all that it prints on one line.
func (c testCluster) keys(line string) string {
	c.t.Helper()
	return strings.Join(strings.Fields(c.expect(line+" --keys-only", exitOK, "")), " ")
}

func TestScanListsPagesInBothDirections(t *testing.T) {
	withCluster(t, func(t *testing.T, c testCluster) {
		c.Bootstrap(1, smallShape)
		c.mustRun("put a v", "put o/1 v", "put o/2 v", "put o/3 v", "put o/4 v", "put p* v")
		for line, want := range map[string]string{
			"scan o/":                                 "o/1 o/2 o/3 o/4",
			"scan --prefix o/ --limit 2":              "o/1 o/2",
			"scan o/ --limit 2 --after o/2":           "o/3 o/4",
			"scan o/ --limit 2 --after o/4":           "",
			"scan --reverse":                          "p* o/4 o/3 o/2 o/1 a",
			"scan o/ --reverse --limit 3 --after=":    "o/4 o/3 o/2",
			"scan o/ --reverse --limit 3 --after o/2": "o/1",
			"scan --reverse --start o/2 --end o/4":    "o/3 o/2",
			"scan by8= --keys base64 --after by8z":    "o/4",
			"scan p*":                                 "p*",
		} {
			if got := c.keys(line); got != want {
				t.Errorf("%s printed %q, want %q", line, got, want)
			}
		}
		c.expect("scan o/*", exitOK, "warning: no keys: a prefix is not a pattern")
		c.expect("scan --start z --end a", exitOK, "warning: no keys: --start is not below --end")
		c.expect("scan o/ --start 2 --end 4", exitOK, "warning: no keys: --start and --end are whole keys")
		c.expect("scan --limit -1", exitOK, "warning: --limit -1 is negative")
		c.expect("scan a b", exitUsage, `unexpected argument "b"; usage: flotilla scan [PREFIX]`)
		c.expect("scan a --prefix b", exitUsage, "PREFIX and --prefix cannot be used together")
		c.expect("scan --reverse --start z --end a", exitUsage, "--start is the lower bound even with --reverse")
		c.expect(`scan --after "\xff"`, exitUsage, "add --keys quoted")
		c.expect("scan o/ --after 2", exitUsage, "--after 2: want a whole key, which begins with o/")
	})
}

func TestDelOfAPrefixInAScript(t *testing.T) {
	withCluster(t, func(t *testing.T, c testCluster) {
		c.Adjust = func(i int, o *node.Options) { o.EtcdListen = c.Etcd(i) }
		c.Bootstrap(1, smallShape)
		c.mustRun("etcd create team", "put e1 v", "put o v", "put o/1 v", "put o/2 v", "put o/*x v")
		before := c.keys("scan")
		c.expect("del --prefix=", exitUsage, "--prefix is empty")
		c.expect(`del --keys quoted --prefix ""`, exitUsage, "--prefix is empty")
		c.expect("del --prefix --yes", exitUsage, "--prefix needs a value before --yes")
		c.expect("del --prefix o/*", exitUsage, "a prefix is not a pattern")
		c.expect("del --prefix o/1 o/2", exitUsage, `unexpected argument "o/2"`)
		c.expect("del --prefix o/1 --prefix o/2", exitUsage, "--prefix is given 2 times")
		c.expect("del o/*", exitOK, "a key is not a pattern")
		c.expect("del --prefix e", exitFailed, "holds a virtual etcd")
		c.expect("del --prefix etcd:{team", exitFailed, "holds a virtual etcd")
		for _, line := range []string{"put etcd:{team} v", "get etcd:{team}", "incr etcd:{team}"} {
			c.expect(line, exitFailed, "holds a virtual etcd")
		}
		c.expect("del none etcd:{team} o/1", exitFailed, "only flotilla etcd delete can delete. That is key 2 of 3")
		if after := c.keys("scan"); after != before {
			t.Fatalf("refused commands have left %s of %s", after, before)
		}
		for _, x := range [][2]string{{`--keys quoted --prefix "o/*"`, "1\n"}, {"--prefix o/", "2\n"}, {"--prefix o/", "0\n"}} {
			if got := c.expect("del "+x[0], exitOK, ""); got != x[1] {
				t.Errorf("del %s printed %q, want %q", x[0], got, x[1])
			}
		}
		if left := c.keys("scan o"); left != "o" {
			t.Errorf("left %q, want o", left)
		}
		c.mustRun("user set default -scan")
		c.expect("del --prefix e", exitFailed, "may cover a virtual etcd")
		c.expect("del --prefix e1", exitOK, "0")
	})
}
