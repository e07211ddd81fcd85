package main

import (
	"encoding/base64"
	"encoding/json"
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
		if decoded, err := keysQuoted.decode(text); err != nil || decoded != key {
			t.Errorf("%s is read back as %q (%v), not %q", text, decoded, err, key)
		}
		if decoded, err := keysBase64.decode(base64.StdEncoding.EncodeToString([]byte(key))); err != nil || decoded != key {
			t.Errorf("%q is read back from base64 as %q, %v", key, decoded, err)
		}
		if got, rest, hasRest, err := keysQuoted.cut(report.PrintableKey(key) + " = 5"); key != "with blank" && (err != nil || got != key || rest != "= 5" || !hasRest) {
			t.Errorf("%s: got %q, %q, %v, %v from cut; want the key and the rest", text, got, rest, hasRest, err)
		}
	}
	for _, plain := range []string{"plain", "with blank", "größe", "a\ufffd", "'a'", "`a`", "東京\u3000都", "10\u00a0€", "👨\u200d👩\u200d👧"} {
		if report.PrintableKey(plain) != plain {
			t.Errorf("%s is shown as %s, want it unchanged", plain, report.PrintableKey(plain))
		}
	}
}

// TestBinaryKeys checks that commands print and accept keys that are not text.
func TestBinaryKeys(t *testing.T) {
	s := newKVStub(t)
	do := func(args ...string) string {
		t.Helper()
		code, out, stderr := runCommand(t, append(args, "--server", s.addr)...)
		if code != exitOK {
			t.Errorf("%q: exit %d, %s", args, code, stderr)
		}
		return out
	}
	do("put", "a\xff", "one\ntwo\xff")
	do("put", `"a\xfe"`, "2", "--keys", "quoted")
	if out := do("get", "a\xff"); out != "one\ntwo\xff" {
		t.Errorf("get writes %q to a pipe, not the value's bytes", out)
	}
	if out := do("get", "Yf4=", "--keys", "base64"); out != "2" {
		t.Errorf("got %q for the base64 key, want 2", out)
	}
	var item map[string]any
	if err := json.Unmarshal([]byte(do("get", "a\xff", "-o", "json")), &item); err != nil || item["key"] != "a\ufffd" || item["key_base64"] != "Yf8=" {
		t.Errorf("got %v, %v; want the exact key in key_base64", item, err)
	}
	do("put", "text", "v")
	if out := do("get", "text", "-o", "json"); strings.Contains(out, "key_base64") {
		t.Errorf("got %s, want no key_base64 for a text key", out)
	}
	for _, args := range [][]string{{"get", `"a`, "--keys", "quoted"}, {"get", "!", "--keys", "base64"}, {"del", "a", "--keys", "hex"}, {"txn", `get "a"b`, "--keys", "quoted"}} {
		if code, _, stderr := runCommand(t, append(args, "--server", s.addr)...); code != exitUsage || strings.Count(stderr, "\n") != 1 {
			t.Errorf("%q: exit %d, %s; want a usage error of one line", args, code, stderr)
		}
	}
}

func TestTerminalText(t *testing.T) {
	for value, want := range map[string]string{
		"text":               "text",
		"lines\n\tof it\r\n": "lines\n\tof it\r\n",
		"\x1b[2J":            `"\x1b[2J"`,
		"over\rwritten":      `"over\rwritten"`,
		"\xff":               `"\xff"`,
	} {
		if got := terminalText([]byte(value)); got != want {
			t.Errorf("%q: got %q, want %q", value, got, want)
		}
	}
}
