package usercmd

import (
	"bytes"
	"strings"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/keys/access"
)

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

func TestVerdicts(t *testing.T) {
	enabled := userWith(t, "u", "on", "%R~a*", "db=0", "+@read", "+set", "+flotilla|status", "+flotilla|backup")
	for _, test := range []struct {
		user     *access.User
		database int
		line     string
		want     string
	}{
		{enabled, 0, "GET a", `allowed: user "u" may run`},
		{enabled, 0, "flotilla|status", "allowed"},
		{enabled, 0, "SET a 1", `refused: user "u" may not write the key "a": it needs the rule "%W~a"`},
		{enabled, 0, "ONCE id 60 DEL a", `"+del"`},
		{enabled, 2, "GET a", `"db=2"`},
		{enabled, 0, "flotilla backup", `"alldbs"`},
		{userWith(t, "u", "+ping"), 0, "PING", `refused: user "u" is off`},
	} {
		call, err := parseCall(test.database, strings.Fields(test.line))
		if err != nil {
			t.Fatal(err)
		}
		var out bytes.Buffer
		if err := printVerdict(&out, judgeCall(test.user, call, false /* enforced */)); err != nil || !strings.Contains(out.String(), test.want) {
			t.Errorf("%s: %q, %v; want %q", test.line, &out, err, test.want)
		}
	}
}
