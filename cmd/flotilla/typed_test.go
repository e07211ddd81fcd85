package main

import (
	"path/filepath"
	"strings"
	"testing"
)

func TestAnErrorKeepsTheNameOfAFile(t *testing.T) {
	file := filepath.Join(t.TempDir(), "two  spaces", "wave 1 shards.csv")
	var out strings.Builder
	args := []string{"shard", "move", "--file", file, "--server", "127.0.0.1:0"}
	if code := run(t.Context(), args, strings.NewReader(""), &out, &out); code != exitFailed || !strings.Contains(out.String(), file) {
		t.Errorf("got exit code %d and %q, want a failure that names %q", code, &out, file)
	}
}
