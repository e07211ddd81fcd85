package requests

import (
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/encoding/prototext"
	"google.golang.org/protobuf/proto"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/keys/access"
)

// reservedText is the prefix of reserved names, in the protobuf text format.
const reservedText = `\xff\xfeflot\x00\xff`

func userWith(t *testing.T, rules ...string) *access.User {
	t.Helper()
	stored, err := access.Edit("app", "", append([]string{"on"}, rules...))
	if err != nil {
		t.Fatal(err)
	}
	return access.Parse("app", stored)
}

// checkRules checks that a message is permitted with the given ACL rules, and refused if any one of them is weakened.
// If rules is empty, only unrestricted users may send the message. In rules, %ANY stands for either %R or %W.
//
// The parameter text is the message in the protobuf text format, and is decoded into m. In it, DB1 stands for the
// prefix of database 1, and RESERVED for the prefix of reserved names.
func checkRules(t *testing.T, text, rules string, m proto.Message, permit func(*access.User) *access.Refusal) {
	t.Helper()
	if err := prototext.Unmarshal([]byte(strings.NewReplacer("DB1", reservedText+`d\x01`, "RESERVED", reservedText).Replace(text)), m); err != nil {
		t.Fatalf("%s: %v", text, err)
	}
	if rules == "" {
		if permit(userWith(t, "+@all", "~*")) == nil {
			t.Errorf("%s is permitted for a restricted user, want a refusal", text)
		}
		return
	}
	acceptsAnyAccess := strings.Contains(rules, "%ANY")
	words := append([]string{"resetdbs"}, strings.Fields(strings.ReplaceAll(rules, "%ANY", "%W"))...)
	if r := permit(userWith(t, words...)); r != nil {
		t.Errorf("%s is refused with %s: %v", text, rules, r)
	}
	for i := 1; i < len(words); i++ {
		for _, weakerRules := range weakerVariants(words[i], acceptsAnyAccess) {
			if permit(userWith(t, slices.Replace(slices.Clone(words), i, i+1, weakerRules...)...)) == nil {
				t.Errorf("%s is permitted with %q instead of %s", text, weakerRules, words[i])
			}
		}
	}
}

// weakerVariants returns replacements for a rule that allow less. The first replacement is no rule at all.
func weakerVariants(rule string, acceptsAnyAccess bool) [][]string {
	replacements := [][]string{nil}
	if name, isPrefix := strings.CutSuffix(rule, "*"); isPrefix {
		replacements = append(replacements, []string{name})
	}
	if rule[0] == '%' && !acceptsAnyAccess {
		replacements = append(replacements, []string{strings.NewReplacer("%R", "%W", "%W", "%R").Replace(rule)})
	}
	if rule == "alldbs" {
		replacements = append(replacements, []string{"db=0,1"})
	}
	return replacements
}

func TestWhichRulesARequestNeeds(t *testing.T) {
	for text, rules := range map[string]string{
		`ops {get {key: "k"}}`:                                        "db=0 +get %R~k",
		`ops {get {key: "DB1k"}}`:                                     "db=1 +get %R~k",
		`ops {get {key: "k" no_value: true}}`:                         "db=0 +exists %ANY~k",
		`ops {get {key: "RESERVEDpk"}}`:                               "",
		`ops {put {key: "k" condition: IF_PRESENT}}`:                  "db=0 +set %W~k",
		`ops {put {key: "k" previous: true}}`:                         "db=0 +set %W~k %R~k",
		`ops {put {key: "k" condition: IF_VERSION}}`:                  "db=0 +set %W~k %R~k",
		`ops {put {key: "k" condition: IF_VALUE}}`:                    "db=0 +set %W~k %R~k",
		`ops {put {key: "k" type: 1}}`:                                "",
		`ops {splice {key: "k"}}`:                                     "",
		`ops {}`:                                                      "",
		`ops {delete {key: "k"}}`:                                     "db=0 +del %W~k",
		`ops {delete {key: "k" previous: true}}`:                      "db=0 +del %W~k %R~k",
		`ops {delete {key: "k" version: 1}}`:                          "db=0 +del %W~k %R~k",
		`ops {append {key: "k"}}`:                                     "db=0 +append %W~k",
		`ops {incr {key: "k"}}`:                                       "db=0 +incrby %W~k %R~k",
		`ops {expire {key: "k"}}`:                                     "db=0 +pexpire %W~k",
		`compares {key: "k" target: VERSION}`:                         "db=0 %ANY~k",
		`compares {key: "k" target: VALUE}`:                           "db=0 %R~k",
		`otherwise {get {key: "k"}}`:                                  "db=0 +get %R~k",
		`ops {scan {prefix: "k"}}`:                                    "db=0 +scan %R~key",
		`ops {scan {prefix: "k"}} ops {scan {prefix: "k"}}`:           "db=0 +scan %R~k*",
		`ops {scan {prefix: "RESERVEDd"}}`:                            "",
		`ops {scan {prefix: "a"}} ops {get {key: "k"}}`:               "db=0 +scan +get %R~a* %R~k",
		`ops {scan {prefix: "k"}} otherwise {get {key: "k"}}`:         "db=0 +scan +get %R~k*",
		`ops {scan {prefix: "k"}} txn {parts {ops {get {key: "k"}}}}`: "db=0 +scan +get %R~k*",
		`txn {step: DECIDE parts {otherwise {get {key: "k"}}}}`:       "db=0 +get %R~k",
		`ops {scan {start: "DB1"}}`:                                   "",
		`ops {clear {prefix: "DB1k"}}`:                                "db=1 +del %W~k*",
		`ops {clear {start: "\x00"}}`:                                 "db=0 +flushdb %W~*",
		`ops {clear {}}`:                                              "alldbs +flushall %W~*",
		`ops {clear {start: "DB1"}}`:                                  "alldbs +flushall %W~*",
		`ops {run {args: ["get", "k"] database: 1}}`:                  "db=1 +get %R~k",
		`ops {run {args: "ping" database: 16}}`:                       "",
		`ops {run {}}`:                                                "",
		`ops {run {args: "ping" others: "k"}}`:                        "db=0 +ping %ANY~k",
		`ops {run {args: "ping" once {key: "k"}}}`:                    "db=0 +ping %W~k",
		`txn {step: READ parts {ops {get {key: "k"}}}}`:               "db=0 +get %R~k",
		`txn {step: PREPARE runs: true}`:                              "",
		`txn {step: DECIDE parts {programs {replies: "x"}}}`:          "",
		`txn {step: ASK}`:                                             "",
		`txn {step: RESOLVE verdict: COMPARED}`:                       "",
		`programs {replies: "x"}`:                                     "",
	} {
		q := new(flotillav1.Request)
		checkRules(t, text, rules, q, func(u *access.User) *access.Refusal { return Permit(u, q) })
	}
}

func TestWhichRulesAWatchNeeds(t *testing.T) {
	for text, rules := range map[string]string{
		`key: "k"`:            "db=0 +get %R~k",
		`prefix: "DB1k"`:      "db=1 +get %R~key",
		`prefix: "RESERVEDd"`: "",
		`names: true`:         "+scan",
	} {
		q := new(flotillav1.WatchRequest)
		checkRules(t, text, rules, q, func(u *access.User) *access.Refusal { return PermitWatch(u, q) })
	}
}
