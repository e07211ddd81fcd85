package access

import (
	"bytes"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/keys/catalog"
	"github.com/flotilla-kv/flotilla/internal/protocol/limits"
)

// userWithRules converts rules to their stored form, and parses a user from that form, as a node does.
func userWithRules(t testing.TB, rules string) *User {
	t.Helper()
	stored, err := Edit("u", "", strings.Split(rules, " "))
	if err != nil {
		t.Fatalf("%s: %v", rules, err)
	}
	return Parse("u", stored)
}

func argsOf(line string) [][]byte { return bytes.Split([]byte(line), []byte(" ")) }

// editCases maps rules to the form in which ACL LIST shows them.
var editCases = map[string]string{
	"":                                      "off resetchannels -@all",
	"ON nopass allkeys allchannels +@ALL":   "on nopass ~* &* +@all",
	"nopass >p >q <q":                       "off #" + Hash([]byte("p")).String() + " resetchannels -@all",
	">p nopass":                             "off nopass resetchannels -@all",
	"on >p ~a &a db=1 +get (+set) reset":    "off sanitize-payload resetchannels -@all",
	"%R~a %W~b %w~a &c &c":                  "off ~a %W~b resetchannels &c -@all",
	"~a ~*":                                 "off ~* resetchannels -@all",
	"%R~* %W~* ~a":                          "off %RW~* ~a resetchannels -@all",
	"db=3,0":                                "off resetchannels db=0,3 -@all",
	"db=1 resetdbs":                         "off resetchannels resetdbs -@all",
	"db=1 alldbs":                           "off resetchannels -@all",
	"+get +@all -@write +set -set +set":     "off resetchannels +@all -@write +set",
	"+client|id +client":                    "off resetchannels -@all +client",
	"+select|0 +get|a -@read":               "off resetchannels -@all +select|0 -@read",
	"+get|\xff\u00c9A":                      "off resetchannels -@all +get|\xff\u00c9a",
	"(+get) clearselectors ( ~a +set db=2)": "off resetchannels -@all (~a resetchannels db=2 -@all +set)",
}

func TestEditStoresTheRules(t *testing.T) {
	for rules, want := range editCases {
		if got := strings.Join(userWithRules(t, rules).Rules(), " "); got != want {
			t.Errorf("%q\n got %q\nwant %q", rules, got, want)
		}
	}
	if got, err := Edit(Default, "", []string{"-flushall"}); got != defaultRules+"\n-flushall" {
		t.Errorf("the first change of the user \"default\" gives %q, %v", got, err)
	}
}

// Each case has a user name, a rule, a part of the expected error, and whether that error has Redis's wording.
func TestEditRefuses(t *testing.T) {
	for _, c := range []struct {
		name, rule, want string
		wantRedisError   bool
	}{
		{"a b", "on", "can't contain spaces", true},
		{"u", "(+get", "Unmatched parenthesis", true},
		{"u", "+none", "Unknown command", true},
		{"u", "+\u212aeys", "Unknown command", true},
		{"u", "~a\nnopass", "Syntax error", true},
		{"u", "(~* ~a)", "after the * pattern", true},
		{"u", "<p", "does not exist", true},
		{"u", "#00", "64 characters", true},
		{"u", "db=1,", "Syntax error", true},
		{"u", "db=64", "out of range", true},
		{"", "on", "name of a user", false},
		{"\xff", "on", "name of a user", false},
		{strings.Repeat("n", limits.UserNameBytesMax+1), "on", "name of a user", false},
		{"u", "~" + strings.Repeat("a", limits.UserBytesMax), "the limit is", false},
		{"u", "+get|a\nnopass", "first argument", false},
		{"u", `(~"a")`, "quotes", false},
	} {
		_, err := Edit(c.name, "", []string{c.rule})
		if err == nil || !strings.Contains(err.Error(), c.want) || IsRedisError(err.Error()) != c.wantRedisError {
			t.Errorf("%.20q %.20q: %v; want %q, Redis error: %v", c.name, c.rule, err, c.want, c.wantRedisError)
		}
	}
}

func TestParseRulesOfALaterRelease(t *testing.T) {
	if got, want := Parse("u", "on\n+later\n+@later\n+get\n(+later +set)"), userWithRules(t, "on +get (+set)"); !slices.Equal(got.Rules(), want.Rules()) {
		t.Errorf("with unknown commands: %q, want %q", got.Rules(), want.Rules())
	}
	if got := Parse("u", defaultRules+"\nonly-on-sundays"); !reflect.DeepEqual(got, Nobody("u")) {
		t.Errorf("with an unknown rule: %q, want no rights", got.Rules())
	}
}

func TestUnrestricted(t *testing.T) {
	for rules, want := range map[string]bool{
		"~* &* +@all": true, "(~* &* +@all)": true, "~a %RW~* &* +@all": true,
		"~* +@all": false, "%R~* &* +@all": false, "~* &* +@all -get": false, "~* &* +@all db=0": false, "~* &* (+@all)": false,
	} {
		if got := userWithRules(t, rules).Unrestricted(); got != want {
			t.Errorf("%s: Unrestricted returned %v, want %v", rules, got, want)
		}
	}
}

func TestCatalogFits(t *testing.T) {
	if n, bits := len(catalog.All()), 64*len(commandSet{}); n > bits {
		t.Errorf("the catalog has %d entries, but commandSet has %d bits", n, bits)
	}
	for name := range categories {
		if name != "all" && !slices.Contains(Categories(), name) {
			t.Errorf("Categories lacks %s", name)
		}
	}
	if len(categories) != len(Categories())+1 {
		t.Errorf("one of %q has no command", Categories())
	}
}

// FuzzRules checks that no rules or calls cause a panic, and that storing a user does not change it.
func FuzzRules(f *testing.F) {
	calls := []string{"get a", "sort a by b* get # store c", "once a b copy a b db 1", "xreadgroup group g c streams a >", "move a 1", "psubscribe a*", "select 1"}
	for rules := range editCases {
		for _, call := range calls {
			f.Add(rules+" +@read", call)
		}
	}
	f.Fuzz(func(t *testing.T, text, line string) {
		rules := strings.Split(text, " ")
		Parse("u", text)
		stored, err := Edit("u", "", rules)
		if err != nil {
			return
		}
		u := Parse("u", stored)
		if restored := strings.Join(u.Rules(), "\n"); restored != stored {
			t.Fatalf("%q is stored as %q, and then as %q", text, stored, restored)
		}
		unstoredUser := Nobody("u")
		rules, _ = joinSelectors(rules)
		for _, rule := range rules {
			unstoredUser.apply(rule, false /* lenient */)
		}
		for i := range unstoredUser.Selectors {
			if unstoredUser.Selectors[i].commands.allowed != u.Selectors[i].commands.allowed {
				t.Fatalf("%q allows other commands than its stored form %q", text, stored)
			}
		}
		if _, r := u.PermitArgs(1, argsOf(line)); r != nil {
			_ = r.Reply() + r.ScriptReply() + r.DryRunReply() + r.Explain()
		}
		if c, err := ParseCall(1, argsOf(line)); err == nil {
			if got, want := u.Permit(c), unstoredUser.Permit(c); !reflect.DeepEqual(got, want) || (got == nil && u.DryRun(c) != nil) {
				t.Fatalf("%q, %q: %v, before it was stored: %v, DRYRUN: %v", text, line, got, want, u.DryRun(c))
			}
		}
	})
}
