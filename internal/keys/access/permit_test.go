package access

import (
	"strings"
	"testing"
)

// TestPermit covers the cases in which Permit cannot be compared with ACL DRYRUN of Redis 7, such as rules for databases
// and checks that Redis omits. Each case has the rules, the call, the missing rule, and whether DryRun allows the call.
func TestPermit(t *testing.T) {
	for _, c := range []struct {
		rules, call string
		// missingRule is the rule that the call needs, or "" if the call is allowed.
		missingRule string
		// dryRunAllows is true if DRYRUN allows the call.
		dryRunAllows bool
	}{
		{"+@all ~a*", "flushdb", "%W~*", true},
		{"+@all %W~*", "flushdb", "", true},
		{"+@all ~* db=0", "flushall", "alldbs", false},
		{"+@all ~a*", "sort a by w*", "%R~*", true},
		{"+@all ~a*", "sort a by nosort store a1", "", true},
		{"+@all %R~*", "sort_ro a get w*", "", true},
		{"+@all ~a ~by", "sort a store by store c", "%W~c", true},
		{"+@all %R~a", "pfmerge a", "~a", true},
		{"+@all ~a %R~b", "pfmerge a b", "", true},
		{"+@all %R~a", "pfdebug todense a", "~a", true},
		{"+@all %R~a", "xreadgroup group g c streams a >", "~a", true},
		{"+@all ~c ~streams", "xreadgroup count 1 group streams c streams a >", "~a", true},
		{"+@all ~a ~b", "georadius a 0 0 1 m store b store c", "%W~c", true},
		{"+@all ~a ~b", "georadiusbymember a m 1 m store b store c", "%W~c", true},
		{"+@all %R~a %W~b", "georadius a 0 0 1 m store b", "", true},
		{"+@all ~* db=1", "get a", "db=0", false},
		{"+@all ~* db=1", "ping", "", true},
		{"+@all ~* db=1", "select 1", "", true},
		{"+@all ~* db=0", "select 1", "db=1", false},
		{"+@all ~* db=0", "move a 1", "db=1", false},
		{"+@all ~* db=1", "copy a b db 1", "db=0", false},
		{"+@all ~* db=0 (+@all ~* db=1)", "copy a b db 1", "db=1", false},
		{"+@all ~* db=1,2", "swapdb 1 2", "", true},
		{"+@all ~a", "once id 1 set b v", "%W~b", false},
		{"+get|k ~*", "get K", "", true},
		{"+get|k ~*", "get \u212a", "+get", false},
		{"+get|\xff ~*", "get \xfe", "+get", false},
		{"+@all %R~*", "get ", "", true},
	} {
		call, err := ParseCall(0, argsOf(c.call))
		if err != nil {
			t.Fatalf("%q: %v", c.call, err)
		}
		u, missingRule := userWithRules(t, c.rules), ""
		if r := u.Permit(call); r != nil {
			_, missingRule = r.Missing()
		}
		if dryRunAllows := u.DryRun(call) == nil; missingRule != c.missingRule || dryRunAllows != c.dryRunAllows {
			t.Errorf("%q, %q: needs %q, DRYRUN allows it: %v; want %q, %v", c.rules, c.call, missingRule, dryRunAllows, c.missingRule, c.dryRunAllows)
		}
	}
}

func TestMissingRuleAllowsTheCall(t *testing.T) {
	for _, name := range []string{"a", "", "*", "[a]", `a\`, "a?", "a\tb\n", "\x00\xff", strings.Repeat("k", 2*objectBytesMax)} {
		for _, line := range []string{"get " + name, "set " + name + " v", "getdel " + name, "exists " + name, "publish " + name + " m"} {
			_, r := userWithRules(t, "+@all").PermitArgs(0, argsOf(line))
			_, rule := r.Missing()
			u := userWithRules(t, "+@all "+rule)
			if _, r := u.PermitArgs(0, argsOf(line)); r != nil {
				t.Errorf("%.20q is still refused with the rule %.20q", line, rule)
			}
			if u.May(0 /* any access */, 0 /* db */, []byte("other")) || u.Selectors[0].allowsChannel([]byte("other"), false /* isPattern */) {
				t.Errorf("the rule %.20q for %.20q allows other names", rule, line)
			}
		}
	}
}
