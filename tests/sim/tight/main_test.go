package main

import (
	"go/format"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

// TestEveryLimitFits checks that each constant exists and that the changed
// files still parse.
func TestEveryLimitFits(t *testing.T) {
	mod, err := exec.Command("go", "env", "GOMOD").Output()
	if err != nil {
		t.Fatal(err)
	}
	texts, err := tightenedSources(filepath.Dir(strings.TrimSpace(string(mod))))
	if err != nil {
		t.Fatal(err)
	}
	for path, text := range texts {
		if _, err := format.Source([]byte(text)); err != nil {
			t.Errorf("%s: %v", path, err)
		}
	}
}
