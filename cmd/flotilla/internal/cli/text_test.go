package cli

import (
	"encoding/base64"
	"strings"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/ops/report"
)

// TestKeysInLists checks that lists show different keys differently, without line breaks or terminal codes, and that
// commands accept a key as a list shows it.
func TestKeysInLists(t *testing.T) {
	keys := []string{"plain", "with blank", "größe", "a\xff", "a\xfe", "a\ufffd", "a\nb", `a\nb`, `"a\nb"`, "\x1b[31m", "\u202e", "\x00", `"`, `"a`, "'a'", "'", "`a`", "a\tb"}
	seen := make(map[string]string)
	for _, key := range keys {
		text := report.PrintableKey(key)
		if other, isDuplicate := seen[text]; isDuplicate {
			t.Errorf("%q and %q are both shown as %s", key, other, text)
		}
		seen[text] = key
		if strings.ContainsAny(text, "\n\t\x1b\x00\u202e") {
			t.Errorf("%q is shown as %q, want no control characters", key, text)
		}
		if decoded, err := keysQuoted.Decode(text); err != nil || decoded != key {
			t.Errorf("%s is read back as %q (%v), not %q", text, decoded, err, key)
		}
		if decoded, err := keysBase64.Decode(base64.StdEncoding.EncodeToString([]byte(key))); err != nil || decoded != key {
			t.Errorf("%q is read back from base64 as %q, %v", key, decoded, err)
		}
		if got, rest, hasRest, err := keysQuoted.Cut(report.PrintableKey(key) + " = 5"); key != "with blank" && (err != nil || got != key || rest != "= 5" || !hasRest) {
			t.Errorf("%s: got %q, %q, %v, %v from cut; want the key and the rest", text, got, rest, hasRest, err)
		}
	}
	for _, plain := range []string{"plain", "with blank", "größe", "a\ufffd", "'a'", "`a`", "東京\u3000都", "10\u00a0€", "👨\u200d👩\u200d👧"} {
		if report.PrintableKey(plain) != plain {
			t.Errorf("%s is shown as %s, want it unchanged", plain, report.PrintableKey(plain))
		}
	}
}

func TestTheHintForTheNextPageKeepsTheKey(t *testing.T) {
	for _, x := range []struct {
		syntax    KeySyntax
		key, want string
	}{
		{KeysPlain, "a b", `--after 'a b'`},
		{KeysPlain, "a\x00", `--keys quoted --after '"a\x00"'`},
		{keysQuoted, "a\x00", `--after '"a\x00"'`},
		{keysBase64, "a\x00", `--after YQA=`},
	} {
		if got := x.syntax.FlagFor("--after", x.key); got != x.want {
			t.Errorf("%q with --keys %s: got %s, want %s", x.key, x.syntax, got, x.want)
		}
	}
}
