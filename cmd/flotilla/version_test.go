package main

import (
	"bytes"
	"encoding/json"
	"regexp"
	"strings"
	"testing"

	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/cli"
)

func TestVersion(t *testing.T) {
	outputOf := func(args ...string) string {
		var out, stderr bytes.Buffer
		if code := run(t.Context(), args, strings.NewReader(""), &out, &stderr); code != exitOK || stderr.Len() > 0 {
			t.Fatalf("flotilla %v exits with %d: %s", args, code, &stderr)
		}
		return out.String()
	}
	line := outputOf("version")
	if !regexp.MustCompile(`^flotilla \d+\.\d+\.\d+ \([^,]+, protocol \d+, go\S+, \w+/\w+\)\n$`).MatchString(line) {
		t.Errorf("got %q, want the version, commit, protocol and platform", line)
	}
	if flag := outputOf("--version"); flag != line {
		t.Errorf("got %q from --version, want %q", flag, line)
	}
	var fields cli.VersionJSON
	if err := json.Unmarshal([]byte(outputOf("version", "-o", "json")), &fields); err != nil {
		t.Fatal(err)
	}
	if !strings.HasPrefix(line, "flotilla "+fields.Version+" (") || fields.Protocol < fields.OldestProtocol || fields.OldestProtocol == 0 || fields.Level == 0 {
		t.Errorf("got the line %q and the JSON %+v, want the same version and valid protocols", line, fields)
	}
}
