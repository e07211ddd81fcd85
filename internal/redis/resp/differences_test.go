package resp

import (
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/keys/catalog"
	"github.com/flotilla-kv/flotilla/internal/redis/redistest"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

var bulkString = regexp.MustCompile(`\$\d+\r\n([^\r]*)`)

// bulksIn returns the bulk strings in a raw reply, up to their first line break.
func bulksIn(reply string) (texts []string) {
	for _, match := range bulkString.FindAllStringSubmatch(reply, -1) {
		texts = append(texts, match[1])
	}
	return texts
}

// infoFields returns the fields of INFO. A section's title counts as a field without a value.
func infoFields(t *testing.T, c *rawClient) map[string]string {
	fields := make(map[string]string)
	for _, line := range strings.Split(c.do("INFO", "everything"), "\r\n")[1:] {
		name, value, _ := strings.Cut(line, ":")
		if _, exists := fields[name]; exists && name != "" {
			t.Errorf("INFO has %s twice", name)
		}
		fields[name] = value
	}
	return fields
}

// TestInfoHasTheFieldsOfRedis checks that a program finds each field, and can parse it as a number if it can in Redis.
func TestInfoHasTheFieldsOfRedis(t *testing.T) {
	s, _ := startModel(t, 1, nil)
	ours := dial(t, s.Addr().String())
	fields := infoFields(t, ours)
	number := regexp.MustCompile(`^-?\d+(\.\d+%?)?$`)
	for name, want := range infoFields(t, dial(t, redistest.Start(t, "--appendonly", "yes").Addr)) {
		got, exists := fields[name]
		switch {
		case !exists:
			t.Errorf("INFO has no %s", name)
		case name == "redis_build_id": // It has random hexadecimal digits.
		case number.MatchString(want) && (!number.MatchString(got) || strings.Contains(got, ".") != strings.Contains(want, ".")):
			t.Errorf("%s is %q, but %q in Redis", name, got, want)
		}
	}
	ours.do("SCRIPT", "LOAD", "return 1")
	ours.do("CONFIG", "SET", "hz", "20")
	if fields := infoFields(t, ours); fields["number_of_cached_scripts"] != "1" || fields["hz"] != "20" {
		t.Errorf("INFO does not follow the server: %v", fields)
	}
	for _, capacity := range []string{"total_system_memory", "maxclients", "used_memory_peak", "repl_backlog_size"} {
		if fields[capacity] == "0" {
			t.Errorf("%s is 0, but monitoring divides by it", capacity)
		}
	}
}

func TestMemoryStatsHasTheFieldsOfRedis(t *testing.T) {
	s, _ := startModel(t, 1, nil)
	got := bulksIn(dial(t, s.Addr().String()).do("MEMORY", "STATS"))
	for _, text := range bulksIn(dial(t, startRedis(t)).do("MEMORY", "STATS")) {
		if _, err := strconv.ParseFloat(text, 64); err != nil && text != "-nan" && !slices.Contains(got, text) {
			t.Errorf("MEMORY STATS has no %s", text)
		}
	}
}

// TestMissingCommandsAreDocumented checks that the manual names each command of Redis that the Redis port lacks.
func TestMissingCommandsAreDocumented(t *testing.T) {
	page, err := os.ReadFile("../../../docs/reference/redis-differences.md")
	if err != nil {
		t.Fatal(err)
	}
	s, _ := startModel(t, 1, nil)
	offered := bulksIn(dial(t, s.Addr().String()).do("COMMAND", "LIST"))
	for _, name := range bulksIn(dial(t, startRedis(t)).do("COMMAND", "LIST")) {
		quoted := "`" + strings.ToUpper(strings.ReplaceAll(name, "|", " ")) + "`"
		if !slices.Contains(offered, name) && !strings.HasPrefix(name, "cluster|") && !strings.Contains(string(page), quoted) {
			t.Errorf("%s is neither offered nor documented", quoted)
		}
	}
}

// TestKeyFlagsAsRedis asks for the keys and flags of each command whose keys have fixed positions.
func TestKeyFlagsAsRedis(t *testing.T) {
	s, _ := startModel(t, 1, nil)
	reference, ours := dial(t, startRedis(t)), dial(t, s.Addr().String())
	for _, e := range catalog.All() {
		if !e.AtLeader || e.Keys[0] == 0 || e.FindKeys != nil || e.Since > "7.0.9" {
			continue
		}
		args := append([]string{"command", "getkeysandflags"}, strings.Split(e.Name, "|")...)
		for len(args)-2 < max(e.Arity, 2-e.Arity) {
			args = append(args, strconv.Itoa(len(args)))
		}
		if got, want := ours.do(args...), reference.do(args...); got != want {
			t.Errorf("%q\n ours: %q\nRedis: %q", args, got, want)
		}
	}
}

// TestClientListShowsABlockedClient sends a name and a blocking command in one write, as workers of job queues do.
func TestClientListShowsABlockedClient(t *testing.T) {
	s, _ := startModel(t, 1, nil)
	for _, addr := range []string{s.Addr().String(), startRedis(t)} {
		worker, observer := dial(t, addr), dial(t, addr)
		if _, err := worker.nc.Write([]byte("CLIENT SETNAME worker\r\nBLPOP jobs 0\r\n")); err != nil {
			t.Fatal(err)
		}
		shows := func(pattern string) func() bool {
			return func() bool { return regexp.MustCompile(pattern).MatchString(observer.do("CLIENT", "LIST")) }
		}
		wait.For(t, "the worker is listed as blocked", shows(`flags=b `))
		if !shows(`name=worker .* flags=b .* cmd=blpop`)() {
			t.Fatalf("the blocked worker lacks its name or command: %q", observer.do("CLIENT", "LIST"))
		}
		observer.do("RPUSH", "jobs", "1")
		wait.For(t, "the worker is listed as normal", shows(`name=worker .* flags=N `))
	}
}

func TestSlowLogNamesASubcommandAsRedis(t *testing.T) {
	s, _ := startModel(t, 1, nil)
	c := dial(t, s.Addr().String())
	c.do("config", "set", "slowlog-log-slower-than", "0")
	c.do("client", "getname")
	wait.For(t, "the slow log has the words of the command", func() bool {
		return strings.Contains(c.do("slowlog", "get", "-1"), "*2\r\n$6\r\nclient\r\n$7\r\ngetname\r\n")
	})
}
