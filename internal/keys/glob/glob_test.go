package glob

import (
	"bytes"
	"strings"
	"testing"
)

func TestMatch(t *testing.T) {
	for _, c := range []struct {
		pattern, s string
		want       bool
	}{
		{"*", "", true}, {"*", "abc", true}, {"", "", true}, {"", "a", false}, {"a", "a", true}, {"?", "a", true}, {"?", "", false},
		{"h?llo", "hello", true}, {"h*llo", "heeeello", true}, {"h*llo", "hell", false}, {"h[ae]llo", "hallo", true}, {"h[ae]llo", "hillo", false},
		{"h[^e]llo", "hallo", true}, {"h[^e]llo", "hello", false}, {"h[a-b]llo", "hbllo", true}, {"h[b-a]llo", "hallo", true},
		{`\*`, "*", true}, {`\*`, "a", false}, {"a*b*c", "axxbyyc", true}, {"a*b*c", "axxbyy", false}, {"*a", "bab", false}, {"*ab", "aab", true},
		{`[\]]`, "]", true}, {"[abc", "a", true}, {"[abc", "c", true}, {"[", "[", false}, {`\`, `\`, true}, {"**", "x", true}, {"[^]", "a", true},
	} {
		if got := Match([]byte(c.pattern), []byte(c.s)); got != c.want {
			t.Errorf("Match(%q, %q) = %v, want %v", c.pattern, c.s, got, c.want)
		}
	}
	if got := Match([]byte(strings.Repeat("a*", 200)+"b"), bytes.Repeat([]byte("a"), 5000)); got {
		t.Error("a pattern with many stars matches what it must not")
	}
}
