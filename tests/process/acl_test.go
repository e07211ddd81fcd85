//go:build process && long

package process

import (
	"errors"
	"flag"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/flotilla-kv/flotilla/internal/redis/redistest"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/tests/internal/processes"
)

var (
	aclDuration  = flag.Duration("acl-for", 0, "how long TestACLAsRedis goes on with further seeds")
	aclSeed      = flag.Uint64("acl-seed", 1, "the first seed of TestACLAsRedis")
	valkeyServer = flag.String("valkey-server", "", "run TestDatabaseRulesAsValkey with this binary of Valkey 9.1")
)

// aclClient is a single Redis connection. It returns an error reply as text with a leading "-".
type aclClient struct {
	t    *testing.T
	conn *redis.Conn
}

func dialACL(t *testing.T, address string) aclClient {
	c := redis.NewClient(&redis.Options{Addr: address, Protocol: 2, MaxRetries: -1, ReadTimeout: wait.Deadline, WriteTimeout: wait.Deadline})
	t.Cleanup(func() { c.Close() })
	return aclClient{t, c.Conn()}
}

// send sends all calls in one pipeline, and prepends prefix to each.
func (c aclClient) send(calls [][]string, prefix ...string) (replies []any) {
	c.t.Helper()
	pipe := c.conn.Pipeline()
	var commands []*redis.Cmd
	for _, call := range calls {
		var args []any
		for _, arg := range slices.Concat(prefix, call) {
			args = append(args, arg)
		}
		commands = append(commands, pipe.Do(c.t.Context(), args...))
	}
	pipe.Exec(c.t.Context()) // errors are checked for each command below
	for _, cmd := range commands {
		value, err := cmd.Result()
		switch {
		case errors.As(err, new(redis.Error)):
			value = "-" + err.Error()
		case err != nil:
			c.t.Fatalf("%q: %v", cmd.Args(), err)
		}
		replies = append(replies, value)
	}
	return replies
}

func (c aclClient) ask(args ...string) string {
	c.t.Helper()
	return fmt.Sprint(c.send([][]string{args})[0])
}

// askSorted sends a command whose reply is a list of strings, and returns them in sorted order.
func (c aclClient) askSorted(args ...string) (words []string) {
	c.t.Helper()
	for _, word := range c.send([][]string{args})[0].([]any) {
		words = append(words, word.(string))
	}
	slices.Sort(words)
	return words
}

// arities returns the arity of every command and subcommand that COMMAND lists.
func (c aclClient) arities() map[string]int {
	arities := make(map[string]int)
	for rows := c.send([][]string{{"COMMAND"}})[0].([]any); len(rows) > 0; rows = rows[1:] {
		row := rows[0].([]any)
		arities[row[0].(string)] = int(row[1].(int64))
		rows = append(rows, row[9].([]any)...) // the subcommands
	}
	return arities
}

// listedRules returns the rules of a user in ACL LIST.
func (c aclClient) listedRules(user string) []string {
	c.t.Helper()
	for _, line := range c.askSorted("ACL", "LIST") {
		if words := strings.Split(line, " "); words[1] == user {
			return words[2:]
		}
	}
	c.t.Fatalf("ACL LIST does not have %q", user)
	return nil
}

// aclGenerator generates random rules and calls.
type aclGenerator struct {
	*rand.Rand
	commands, categories []string
	arities              map[string]int
}

func (d aclGenerator) pick(words ...string) string { return words[d.IntN(len(words))] }

func (d aclGenerator) name() string {
	return d.pick("a", "a", "a1", "ab", "b", "b1", "b:2", "c", "k", "K", "\u212a", "\xff", "\xfe", "a*", "*", "a b", "", "0", "1")
}

func (d aclGenerator) pattern() string {
	return d.pick("a*", "a*", "b*", "a", "?", "??", "*1", "[ab]*", "[^a]*", "[a-c]", "[c-a]?", `a\*`, "b:*", "*", "k", "", "[a", `a\`, "a)x", "?*")
}

// rule returns a rule that is allowed inside a selector. Some of the rules are invalid on purpose.
func (d aclGenerator) rule() string {
	switch n := d.IntN(100); {
	case n < 12:
		return d.pick("+@all", "+@all", "allcommands", "+@ALL")
	case n < 27:
		return d.pick("+@", "+@", "-@") + d.pick(d.categories...)
	case n < 42:
		return d.pick("+", "-") + d.pick(d.commands...)
	case n < 47:
		return d.pick("+", "-") + d.pick("get", "SET", "select", "client", "client|list", "CONFIG|Get", "object", "xinfo|stream", "publish")
	case n < 54:
		return "+" + d.pick("get", "set", "select", "publish", "debug", "eval") + "|" + d.pick("a", "A", "k", "0", "1", "\xff", "\u212a")
	case n < 80:
		return d.pick("~", "~", "%R~", "%W~", "%RW~", "%wr~") + d.pattern()
	case n < 89:
		return "&" + d.pattern()
	case n < 96:
		return d.pick("allkeys", "resetkeys", "ResetKeys", "allchannels", "resetchannels", "nocommands", "-@all")
	}
	return d.pick("+", "-", "+@", "+@none", "+none", "+|", "+get|", "-get|a", "+config|", "+config|none", "+config|get|a", "+get|a|b", "+none|a", "%", "%~a",
		"%R", "%RR~a", "%X~a", "~a b", "&a b", "~a\nb", "get", "reset\u212aeys", "+\u212aeys")
}

// rules returns the arguments of one ACL SETUSER.
func (d aclGenerator) rules() (rules []string) {
	for range 1 + d.IntN(5) {
		switch n := d.IntN(100); {
		case n < 70:
			rules = append(rules, d.rule())
		case n < 85:
			selectorRules := []string{d.pick("+@all", "+@read", "+@write", d.rule())}
			for range d.IntN(4) {
				selectorRules = append(selectorRules, d.rule())
			}
			selector := "(" + d.pick("", " ") + strings.Join(selectorRules, " ") + d.pick("", " ") + ")"
			if d.IntN(2) == 0 {
				rules = append(rules, selector)
			} else {
				rules = append(rules, strings.Split(selector, " ")...)
			}
		default:
			hash := strings.Repeat("0a", 32)
			rules = append(rules, d.pick("on", "OFF", "nopass", "resetpass", ">p", ">q", ">", "<p", "#"+hash, "!"+hash, "#0a", "#"+strings.ToUpper(hash), "reset",
				"clearselectors", "sanitize-payload", "skip-sanitize-payload", "", "()", "(on)", ")", " ()"))
		}
	}
	if d.IntN(50) == 0 {
		rules = append(rules, "(+get", "~a")
	}
	return rules
}

// aclOptions are the options that decide which keys a command has.
var aclOptions = map[string]string{
	"set": "GET get EX NX", "bitfield": "GET GET SET INCRBY OVERFLOW", "sort": "STORE store BY GET LIMIT", "sort_ro": "STORE BY GET",
	"migrate": "KEYS keys AUTH AUTH2 COPY", "georadius": "STORE storedist \u017ftore", "georadiusbymember": "store STOREDIST", "xread": "COUNT BLOCK",
	"xreadgroup": "GROUP COUNT NOACK", "copy": "DB REPLACE",
}

// call returns a random call of command. Most calls have a valid number of arguments.
func (d aclGenerator) call(command string) []string {
	call := strings.Split(d.pick(command, strings.ToUpper(command)), "|")
	n, options := d.arities[command], strings.Fields(aclOptions[command])
	switch {
	case d.IntN(20) == 0:
		n = 1 + d.IntN(8)
	case n < 0:
		n = -n + d.IntN(4) + d.IntN(1+2*len(options))
	}
	for len(call) < n {
		switch kind := d.IntN(10); {
		case len(call) < 3 && kind < 3:
			call = append(call, d.pick("1", "1", "2", "2", "3", "0", "-1", "1000", "01", "+2", " 1", "2x", "4294967297", "-4294967295", "99999999999999999999"))
		case len(options) > 0 && kind > 5:
			call = append(call, d.pick(options...))
		default:
			call = append(call, d.name())
		}
	}
	if strings.HasPrefix(command, "xread") && n > 1 {
		call[1+d.IntN(n-1)] = d.pick("STREAMS", "streams")
	}
	return call
}

// TestACLAsRedis gives the same random rules to redis-server and to a cluster, and compares which Redis commands they
// allow.
func TestACLAsRedis(t *testing.T) {
	redisServer, dev := dialACL(t, redistest.Start(t).Addr), processes.BootstrapDev(t, 3, cluster.Shape{})
	flotillaNode := dialACL(t, dev.RESP(1))
	gen := aclGenerator{arities: redisServer.arities(), categories: redisServer.askSorted("ACL", "CAT")}
	gen.commands = slices.Sorted(maps.Keys(gen.arities))

	t.Run("categories", func(t *testing.T) {
		want := slices.Sorted(slices.Values(append(redisServer.askSorted("ACL", "CAT"), "operate")))
		if got := flotillaNode.askSorted("ACL", "CAT"); !slices.Equal(got, want) {
			t.Errorf("the categories are %q, want %q", got, want)
		}
		for _, category := range gen.categories {
			got := slices.DeleteFunc(flotillaNode.askSorted("ACL", "CAT", category), func(name string) bool { return gen.arities[name] == 0 })
			if want := redisServer.askSorted("ACL", "CAT", category); !slices.Equal(got, want) {
				t.Errorf("@%s also has %q, and lacks %q", category, namesNotIn(got, want), namesNotIn(want, got))
			}
		}
	})

	t.Run("limits", func(t *testing.T) {
		longPattern := func(letter string) string { return "~" + strings.Repeat(letter, 40<<10) }
		flotillaNode.ask("ACL", "SETUSER", "large", longPattern("a"))
		defer flotillaNode.ask("ACL", "DELUSER", "large")
		for _, args := range [][]string{{""}, {strings.Repeat("n", 257)}, {"\xff"}, {"n", longPattern("a"), longPattern("b")}, {"large", longPattern("b")}, {"n", "+get|a b"}, {"n", `(~"a")`}} {
			if got := flotillaNode.ask(append([]string{"ACL", "SETUSER"}, args...)...); !strings.HasPrefix(got, "-UNSUPPORTED ") {
				t.Errorf("ACL SETUSER %.20q: %.200s; want UNSUPPORTED, because Redis has no such error", args, got)
			}
		}
	})

	counts, seed := make(map[string]int), *aclSeed
	for end := time.Now().Add(*aclDuration); seed < *aclSeed+40 || time.Now().Before(end); seed++ {
		gen.Rand = rand.New(rand.NewPCG(seed, 0))
		compareUser(t, gen, flotillaNode, redisServer, counts)
		if t.Failed() {
			t.Fatalf("repeat with -acl-seed %d", seed)
		}
	}
	t.Logf("%d users, %d commands: %v", seed-*aclSeed, len(gen.commands), counts)
}

func namesNotIn(names, others []string) []string {
	return slices.DeleteFunc(slices.Clone(names), func(name string) bool { return slices.Contains(others, name) })
}

// starPattern finds rules such as %R~*. They match the empty key in Flotilla but not in Redis 7.0, although ~* matches
// it in both. For a user with such a rule, calls with an empty argument are not compared.
var starPattern = regexp.MustCompile(`%[RW]+~\*( |$)`)

// compareUser creates the same random user on both servers and compares their replies. It also checks a copy of the
// user that is made from the output of ACL LIST. It tallies the kinds of replies in counts.
func compareUser(t *testing.T, gen aclGenerator, flotillaNode, redisServer aclClient, counts map[string]int) {
	changes := [][]string{{"DELUSER", "u", "copy"}, {"SETUSER", "u", gen.pick("+@all", "-@all")}}
	for range 1 + gen.IntN(6) {
		changes = append(changes, append([]string{"SETUSER", "u"}, gen.rules()...))
	}
	got, want := flotillaNode.send(changes, "ACL"), redisServer.send(changes, "ACL")
	for i := 1; i < len(changes); i++ {
		// An error that comes from another node has U+FFFD in place of bytes that are not UTF-8.
		if !slices.Equal([]rune(got[i].(string)), []rune(want[i].(string))) {
			t.Errorf("ACL %q\n got %q\nwant %q", changes[1:i+1], got[i], want[i])
			return
		}
		counts[map[bool]string{true: "rules accepted", false: "rules refused"}[want[i] == "OK"]]++
	}
	rules := flotillaNode.listedRules("u")
	if response := flotillaNode.ask(append([]string{"ACL", "SETUSER", "copy"}, rules...)...); response != "OK" {
		t.Errorf("ACL LIST has %q, which is refused: %s", rules, response)
		return
	}
	if copyRules := flotillaNode.listedRules("copy"); !slices.Equal(copyRules, rules) {
		t.Errorf("ACL LIST has %q, which makes a user with %q", rules, copyRules)
	}

	calls, hasStar := [][]string{{"none"}, {"client", "none"}, {"client|list"}}, starPattern.MatchString(strings.Join(rules, " "))
	for _, command := range gen.commands {
		for range 2 + 4*len(strings.Fields(aclOptions[command])) {
			if call := gen.call(command); !hasStar || !slices.Contains(call, "") {
				calls = append(calls, call)
			}
		}
	}
	got, want = flotillaNode.send(calls, "ACL", "DRYRUN", "u"), redisServer.send(calls, "ACL", "DRYRUN", "u")
	copyReplies, differences := flotillaNode.send(calls, "ACL", "DRYRUN", "copy"), 0
	for i, call := range calls {
		if got[i] != want[i] || copyReplies[i] != want[i] {
			differences++
			if differences <= 10 {
				t.Errorf("%q\n got %q\ncopy %q\nwant %q", call, got[i], copyReplies[i], want[i])
			}
		}
		kind := want[i].(string)
		kind = kind[strings.LastIndexByte(kind, ' ')+1:]
		if want[i].(string)[0] == '-' {
			kind = "error"
		}
		counts["calls: "+kind]++
	}
	if differences > 0 {
		t.Errorf("%d answers differ for the user %q, made by %q", differences, rules, changes[1:])
	}
}

// TestDatabaseRulesAsValkey checks that rules for databases allow the same calls as in Valkey.
func TestDatabaseRulesAsValkey(t *testing.T) {
	if *valkeyServer == "" {
		t.Skip("needs -valkey-server")
	}
	dir := t.TempDir()
	if err := os.Symlink(*valkeyServer, filepath.Join(dir, "redis-server")); err != nil {
		t.Fatal(err)
	}
	t.Setenv("PATH", dir+string(filepath.ListSeparator)+os.Getenv("PATH"))
	valkey, flotillaNode := dialACL(t, redistest.Start(t).Addr), dialACL(t, processes.BootstrapDev(t, 3, cluster.Shape{}).RESP(0))
	calls, flotillaArities := [][]string{{"flushall"}, {"flushdb"}}, flotillaNode.arities()
	// FUNCTION FLUSH is skipped. Valkey requires access to all databases for it, but Flotilla has no functions to delete.
	// SELECT, MOVE and SWAPDB are added below, with several databases.
	for command, n := range valkey.arities() {
		if flotillaArities[command] == n && !slices.Contains([]string{"select", "move", "swapdb", "function|flush"}, command) {
			call := strings.Split(command, "|")
			calls = append(calls, append(call, slices.Repeat([]string{"1"}, max(0, max(n, -n)-len(call)))...))
		}
	}
	for _, db := range []string{"0", "1", "2"} {
		calls = append(calls, []string{"select", db}, []string{"move", "k", db}, []string{"swapdb", "1", db}, []string{"copy", "a", "b", "db", db})
	}
	comparedCalls := 0
	for _, rules := range []string{"db=0", "db=1", "db=0,1", "db=1 db=2", "resetdbs", "db=1 alldbs", "DB=1,1", "db=0 (db=1 ~* +@all)", "db=", "db=x", "db=-1", "db=1,"} {
		change := append([]string{"ACL", "SETUSER", "u", "reset", "+@all", "~*", "&*"}, strings.Fields(rules)...)
		got, want := flotillaNode.ask(change...), valkey.ask(change...)
		if (got == "OK") != (want == "OK") {
			t.Errorf("%s: %s, want %s", rules, got, want)
		}
		if got != "OK" {
			continue
		}
		for db := range 3 {
			flotillaNode.ask("SELECT", strconv.Itoa(db))
			valkey.ask("SELECT", strconv.Itoa(db))
			got, want := flotillaNode.send(calls, "ACL", "DRYRUN", "u"), valkey.send(calls, "ACL", "DRYRUN", "u")
			for i, call := range calls {
				// For COPY and MOVE, Valkey does not check the user's access to the selected database, which these
				// commands read.
				valkeyMissesCheck := (call[0] == "copy" || call[0] == "move") && want[i] == "OK" &&
					(strings.Contains(rules, "(") || flotillaNode.ask("ACL", "DRYRUN", "u", "GET", "a") != "OK")
				comparedCalls++
				if (got[i] == "OK") != (want[i] == "OK") && !valkeyMissesCheck {
					t.Errorf("%s, in database %d: %q: %s, want %s", rules, db, call, got[i], want[i])
				}
			}
		}
	}
	t.Logf("%d calls", comparedCalls)
}
