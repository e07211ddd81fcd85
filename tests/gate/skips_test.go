package main

import (
	"io/fs"
	"os"
	"strings"
	"testing"
)

// A message that has been reworded would otherwise be noticed only when its part of "make ci" runs.
func TestEachExpectedMessageIsInTheSource(t *testing.T) {
	missing := make(map[string]bool)
	for _, isRoot := range []bool{false, true} {
		expected, err := parseExpected(expectedFile, isRoot)
		if err != nil {
			t.Fatal(err)
		}
		for _, e := range expected {
			missing[e.message] = true
		}
	}
	root := os.DirFS("../..")
	err := fs.WalkDir(root, ".", func(path string, entry fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case path == ".git" || path == "bin" || entry.Name() == "node_modules":
			if entry.IsDir() {
				return fs.SkipDir
			}
		case strings.HasSuffix(path, ".go"):
			source, err := fs.ReadFile(root, path)
			text := string(source)
			for message := range missing {
				if strings.Contains(text, message) {
					delete(missing, message)
				}
			}
			return err
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	for message := range missing {
		t.Errorf("no test skips with %q, which expected.txt lists", message)
	}
}
