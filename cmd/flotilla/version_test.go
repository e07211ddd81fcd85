package main

import (
	"bytes"
	"encoding/json"
	"regexp"
	"strings"
	"testing"
)

func TestVersion(t *testing.T) {
	printed := func(args ...string) string {
		var out, errs bytes.Buffer
		if code := run(t.Context(), args, strings.NewReader(""), &out, &errs); code != exitOK || errs.Len() > 0 {
			t.Fatalf("flotilla %v exits with %d: %s", args, code, &errs)
		}
		return out.String()
	}
	line := printed("version")
	if !regexp.MustCompile(`^flotilla \d+\.\d+\.\d+ \([^,]+, protocol \d+, go\S+, \w+/\w+\)\n$`).MatchString(line) {
		t.Errorf("got %q, want the version, commit, protocol and platform", line)
	}
	if flag := printed("--version"); flag != line {
		t.Errorf("got %q from --version, want %q", flag, line)
	}
	var fields versionJSON
	if err := json.Unmarshal([]byte(printed("version", "-o", "json")), &fields); err != nil {
		t.Fatal(err)
	}
	if !strings.HasPrefix(line, "flotilla "+fields.Version+" (") || fields.Protocol < fields.OldestProtocol || fields.OldestProtocol == 0 || fields.Level == 0 {
		t.Errorf("got the line %q and the JSON %+v, want the same version and valid protocols", line, fields)
	}
}
