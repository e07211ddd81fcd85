package catalog

import (
	"bytes"
	"fmt"
	"slices"
	"strings"
	"testing"
)

func words(line string) [][]byte { return bytes.Split([]byte(line), []byte(" ")) }

func TestEntriesAreComplete(t *testing.T) {
	for i, e := range All() {
		switch {
		case e.ID != i || ByName(e.Name) != e || Find(words(strings.ToUpper(strings.ReplaceAll(e.Name, "|", " ")))) != e:
			t.Errorf("%s is not found", e.Name)
		case e.Arity == 0 || e.In("fast") == e.In("slow"):
			t.Errorf("%s has the arity %d and the categories %q", e.Name, e.Arity, e.Categories)
		case e.Has("admin") && !(e.In("admin") && e.In("dangerous")), e.Has("write") && !e.In("write"):
			t.Errorf("%s has the flags %q, but the categories %q", e.Name, e.Flags, e.Categories)
		case (e.Keys[0] != 0 || e.FindKeys != nil) && len(e.Specs) == 0:
			t.Errorf("%s has keys, but commands.tsv does not specify them, so no pattern would be checked", e.Name)
		case (FindAtLeader(words(strings.ToUpper(strings.ReplaceAll(e.Name, "|", " ")))) == e) != e.AtLeader:
			t.Errorf("FindAtLeader and the entry of %s disagree on whether a leader knows it", e.Name)
		case e.AtLeader && e.Has("blocking") != (e.Blocks != nil):
			t.Errorf("%s has the flags %q, but blockingParser disagrees", e.Name, e.Flags)
		case e.AtLeader && e.Name != "sort_ro" && e.Has("movablekeys") != (e.FindKeys != nil):
			// SORT_RO is exempt because it has no STORE option.
			t.Errorf("%s has the flags %q, but keyFinder disagrees", e.Name, e.Flags)
		}
	}
}

func TestFindRefusesWhatIsNoCommand(t *testing.T) {
	for _, line := range []string{"", "none", "client|list", "client none", "\u212aeys *", strings.Repeat("get", 100), "client " + strings.Repeat("id", 100)} {
		if e := Find(words(line)); e != nil {
			t.Errorf("Find(%q) returned %s, want nil", line, e.Name)
		}
		if e := FindAtLeader(words(line)); e != nil {
			t.Errorf("FindAtLeader(%q) returned %s, want nil", line, e.Name)
		}
	}
}

func TestSweepIsHiddenFromClients(t *testing.T) {
	if ByName(Sweep) != nil || Find(words(Sweep)) != nil {
		t.Error("ACL rules or clients can name the command Sweep")
	}
	if e := FindAtLeader(words(Sweep)); e == nil || !e.Runs {
		t.Errorf("FindAtLeader returns %v for Sweep, want an entry that runs", e)
	}
}

// validCalls has a call of each command whose keys are not at fixed positions, followed by a few calls with special
// access to their keys. Each call maps to its keys and how they are accessed: R for read, and W for write.
var validCalls = map[string]string{
	"blmpop 0 2 a b LEFT":                       "a:RW b:RW",
	"bzmpop 0 2 a b MIN":                        "a:RW b:RW",
	"eval s 2 a b c":                            "a:RW b:RW",
	"eval s 0 a":                                "",
	"eval_ro s 1 a b":                           "a:R",
	"evalsha s 1 a b":                           "a:RW",
	"evalsha_ro s 1 a b":                        "a:R",
	"georadius a 0 0 1 m":                       "a:R",
	"georadius a 0 0 1 m COUNT 1 STORE b":       "a:R b:W",
	"georadiusbymember a store 1 m STOREDIST b": "a:R b:W",
	"lmpop 2 a b LEFT":                          "a:RW b:RW",
	"msetex 2 a 1 b 2 EX 1":                     "a:W b:W",
	"sintercard 2 a b LIMIT 1":                  "a:R b:R",
	"sort a BY store LIMIT 0 1":                 "a:R",
	"sort a STORE b STORE c":                    "a:R c:W",
	"sort_ro a GET store":                       "a:R",
	"xread COUNT 1 STREAMS a b 0 0":             "a:R b:R",
	"xreadgroup GROUP streams c STREAMS a >":    "a:R",
	"zdiff 2 a b WITHSCORES":                    "a:R b:R",
	"zdiffstore a 2 b c":                        "a:W b:R c:R",
	"zinter 2 a b WEIGHTS 1 2":                  "a:R b:R",
	"zintercard 2 a b":                          "a:R b:R",
	"zinterstore a 1 b":                         "a:W b:R",
	"zmpop 1 a MIN":                             "a:RW",
	"zunion 1 a":                                "a:R",
	"zunionstore a 2 b c AGGREGATE MIN":         "a:W b:R c:R",

	"set a get":                "a:W",
	"set a v IFEQ w":           "a:RW",
	"set a v GET":              "a:RW",
	"bitfield a GET u8 0":      "a:R",
	"bitfield a INCRBY u8 0 1": "a:RW",
	"exists a b":               "a: b:",
}

// TestKeysAreThoseOfTheCommand checks that access control sees the same keys that the command runs on.
func TestKeysAreThoseOfTheCommand(t *testing.T) {
	checkSameKeys := func(e *Entry, args [][]byte) {
		t.Helper()
		var got []int
		for _, k := range e.AppendKeys(nil, args) {
			got = append(got, k.At)
		}
		want, ok := e.KeysOf(args)
		slices.Sort(got)
		if !ok || !slices.Equal(got, slices.Sorted(slices.Values(want))) {
			t.Errorf("%s %q: the keys are at %v, but the command has them at %v, %v", e.Name, args[1:], got, want, ok)
		}
	}
	hasCall := make(map[*Entry]bool)
	for line, want := range validCalls {
		args := words(line)
		e := Find(args)
		hasCall[e] = true
		checkSameKeys(e, args)
		var got []string
		for _, k := range e.AppendKeys(nil, args) {
			got = append(got, fmt.Sprintf("%s:%s", args[k.At], [...]string{"", "R", "W", "RW"}[k.Use]))
		}
		if strings.Join(got, " ") != want {
			t.Errorf("%s: got %q, want %q", line, got, want)
		}
	}
	for _, e := range All() {
		switch {
		case !e.Runs || e.Group == "pubsub":
			// The "key" of SPUBLISH is a channel.
		case e.Name == "pfmerge":
			// Without a source key, AppendKeys misses the destination, as Redis does. So test only a call with a source.
			checkSameKeys(e, words("pfmerge a b"))
		case e.FindKeys != nil && !hasCall[e]:
			t.Errorf("validCalls has no call of %s", e.Name)
		case e.FindKeys == nil:
			for n := max(e.Arity, -e.Arity); n < 12 && e.Takes(n); n += max(1, e.Keys[2]) {
				checkSameKeys(e, slices.Repeat([][]byte{[]byte("a")}, n))
			}
		}
	}
}

// FuzzKeys gives the same arguments to every command.
func FuzzKeys(f *testing.F) {
	for line := range validCalls {
		f.Add(line)
	}
	for _, line := range []string{"x", "x 1", "x -1 a", "x a 9223372036854775807 b", "x a 01 b", "x STREAMS", "x h p  0 0 KEYS", "x h p  0 0 AUTH2 KEYS a"} {
		f.Add(line)
	}
	f.Fuzz(func(t *testing.T, line string) {
		args := words(line)
		for _, e := range All() {
			for _, k := range e.AppendKeys(nil, args) {
				if k.At < 1 || k.At >= len(args) {
					t.Errorf("%s with %q has a key at index %d, outside the arguments", e.Name, args, k.At)
				}
			}
		}
	})
}
