package userfile

import (
	"bytes"
	"strings"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/keys/access"
)

// TestListOfUsersLoads checks that loading a list restores the same users, whatever rules they have in the meantime.
// An unchanged user "default" must be left alone.
func TestListOfUsersLoads(t *testing.T) {
	unchanged := userWith(t, access.Default)
	unchanged.Revision = 0
	saved := []*access.User{
		userWith(t, "app", "on", ">secret", "~app:*", "%R~a\u00a0b", "&news", "db=0,3", "+@all", "-@dangerous", "(~b* +get)", "(~\x1b[2J +set)"),
		userWith(t, `"quoted`, "~\xff\xfe", "~\u202e"),
		userWith(t, "#none"),
		unchanged,
	}
	var list bytes.Buffer
	if err := Write(&list, saved...); err != nil || strings.ContainsAny(list.String(), "\x1b\u202e") {
		t.Fatalf("got %q, %v; want a list without control characters", &list, err)
	}
	currentRules := strings.Join(userWith(t, "u", "on", "nopass", "~*", "&*", "db=1", "+@all", "(+del)").Rules(), "\n")
	changes, err := Read(strings.NewReader("\ufeff# saved\r\n\r\n" + strings.ReplaceAll(list.String(), "\n", " \r\n")))
	if err != nil || len(changes) != len(saved)-1 {
		t.Fatalf("got %q, %v; want a change for each user but default", changes, err)
	}
	for i, c := range changes {
		got, err := access.Edit(c.Name, currentRules, c.Rules)
		if want := strings.Join(saved[i].Rules(), "\n"); err != nil || got != want || c.Name != saved[i].Name {
			t.Errorf("user %q has the rules %q (error: %v), want %q", c.Name, got, err, want)
		}
	}
}

func TestInvalidFilesAreRefused(t *testing.T) {
	for content, want := range map[string]string{
		"user a on\napp on":          "line 2: want user NAME RULE...",
		"user":                       "line 1: want user NAME RULE...",
		"user a on\n\nuser b +gett":  "line 3: Error in ACL SETUSER modifier '+gett'",
		"user a\n# again\nuser a on": `line 3: user "a" is already on line 1`,
		"user a (+get":               "Unmatched parenthesis",
		`user a "on`:                 "word 3 begins with a quotation mark",
		`user a "on"off`:             "word 3 begins with a quotation mark",
		`user "" on`:                 "the name of a user",
		"user a \x1b[2J":             `\x1b[2J`,
		"user a ~\xff":               "not UTF-8",
	} {
		if _, err := Read(strings.NewReader(content)); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("reading %q returned %v, want an error with %q", content, err, want)
		}
	}
}

func userWith(t *testing.T, name string, rules ...string) *access.User {
	t.Helper()
	stored, err := access.Edit(name, "", rules)
	if err != nil {
		t.Fatal(err)
	}
	u := access.Parse(name, stored)
	u.Revision = 1
	return u
}

func TestALineWithOnlyLimitsKeepsTheRights(t *testing.T) {
	changes, err := Read(strings.NewReader("user batch max-rate=10\n"))
	if err != nil || len(changes) != 1 || strings.Join(changes[0].Rules, " ") != "max-rate=10" {
		t.Errorf("got %v, %v; want only the limit", changes, err)
	}
}

// A copy of the rest of the line for each word would take quadratic time.
func TestWordsAreSplitWithoutCopies(t *testing.T) {
	const count = 5000
	line := strings.Repeat("~a ", count-1) + "~z"
	var words []string
	allocations := testing.AllocsPerRun(1, func() { words, _ = splitWords(line) })
	if len(words) != count || words[count-1] != "~z" || allocations > 50 {
		t.Errorf("got %d words with %v allocations", len(words), allocations)
	}
}
