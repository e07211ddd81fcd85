package secretfile

import (
	"crypto/rand"
	"encoding/binary"
	"slices"
	"strings"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/base/textfile/saved"
)

func TestSecret(t *testing.T) {
	for way, content := range saved.SecretVariants("secret\n") {
		s := New(content)
		if s.Exact != strings.TrimRight(string(content), "\r\n") || s.Typed != "secret" || (len(s.Oddities) > 0) != (s.Exact != s.Typed) {
			t.Errorf("saved as %s: got %+q, want the typed text \"secret\", and oddities if the exact one differs", way, s)
		}
	}
	random := make([]byte, 32)
	rand.Read(random)
	random[0], random[1] = 0xff, 0xff // These bytes are neither UTF-8 nor a byte-order mark of UTF-16.
	for _, test := range []struct{ content, typed, oddities string }{
		{"a b\nc\r\n", "a b\nc", "has 2 lines"},
		{"\ufeffa \r\n", "a", "begins with a byte-order mark, has blanks around the text"},
		{"Z\xfcrich \n", "Z\xfcrich ", "is not UTF-8 text"},
		{"{\\rtf1 a\n}", "{\\rtf1 a\n}", "is an RTF document"},
		{"\x01secret\x02 ", "\x01secret\x02 ", "is not UTF-8 text"},
		{"👩\u200d🚀", "👩\u200d🚀", ""},
		{string(random), strings.TrimRight(string(random), "\r\n"), "is not UTF-8 text"},
		{"\ufeff\r\n", "", "begins with a byte-order mark"},
	} {
		if s := New([]byte(test.content)); s.Typed != test.typed || strings.Join(s.Oddities, ", ") != test.oddities {
			t.Errorf("%q: %+q, want %q, %s", test.content, s, test.typed, test.oddities)
		}
	}
}

// TestForms checks that the forms of a secret include the exact content of each way in
// which Windows may save it.
func TestForms(t *testing.T) {
	ways := saved.SecretVariants("one\ntwo\n")
	for way, content := range ways {
		forms := New(content).Forms()
		for _, other := range []string{"plain", "without the last newline", "Windows", "Notepad", "PowerShell", "with a blank at the end"} {
			if exact := New(ways[other]).Exact; !slices.Contains(forms, exact) {
				t.Errorf("%s: the forms lack that of %s, %q", way, other, exact)
			}
		}
	}
	if got := toUTF16("a👩"); got != string(saved.UTF16(binary.LittleEndian, "a👩")) {
		t.Errorf("toUTF16 returned %q, which differs from saved.UTF16", got)
	}
}
