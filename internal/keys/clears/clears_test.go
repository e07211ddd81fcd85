package clears

import (
	"strings"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/base/keyname"
)

func TestStoredRange(t *testing.T) {
	in3 := func(name string) string { return string(keyname.InDatabase(3, []byte(name))) }
	for _, test := range []struct {
		prefix, start, end string
		want               Range
	}{
		{"", "", "", Range{Kind: All}},
		{"", "\x00", "", Range{Kind: Database}},
		{in3(""), "", "", Range{Kind: Database, Database: 3}},
		{"user:", "\x00", "", Range{Kind: Keys, Prefix: "user:"}},
		{in3("user:"), "", "", Range{Kind: Keys, Database: 3, Prefix: "user:"}},
		{in3(""), in3("a"), in3("b"), Range{Kind: Keys, Database: 3, Start: "a", End: "b"}},
	} {
		if got := StoredRange([]byte(test.prefix), []byte(test.start), []byte(test.end)); got != test.want {
			t.Errorf("StoredRange(%q, %q, %q) is %+v, want %+v", test.prefix, test.start, test.end, got, test.want)
		}
	}
}

func TestNamesAreBoundedAndQuoted(t *testing.T) {
	s := Source{Range: Range{Kind: Keys, Prefix: "\x1b[2J\xff" + strings.Repeat("x", 1<<16)}}.Bounded()
	want := `prefix "\x1b[2J\xff` + strings.Repeat("x", NameBytesMax-5) + `", truncated`
	if got := s.Names(); got != want || s != s.Bounded() {
		t.Errorf("the names are %s, want %s", got, want)
	}
}
