package main

import (
	"encoding/json"
	"strings"
	"testing"
)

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
