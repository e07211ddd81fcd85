package main

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/tests/internal/overlay"
)

// mutant is a bug to plant.
type mutant struct {
	name string
	// breaks states the rule that the bug violates.
	breaks  string
	changes []change
	// killers lists the tests that must fail.
	killers []killer
	// mayHang is true if a timeout also counts as a failure of a test.
	mayHang bool
}

// change replaces a piece of text in a file.
type change struct {
	// file is a slash-separated path relative to the module's root.
	file string
	// old must occur exactly once in the file.
	old string
	new string
}

// killer is a test that must find a bug.
type killer struct {
	// pkg is the package argument of go test.
	pkg string
	// test is the name of a top-level test.
	test string
	// args holds extra arguments for the test, such as seeds.
	args []string
	// wantOutput, if set, is a text that the output must contain for a failure to count.
	wantOutput string
}

// killerTimeout is how long one test may run, not counting the build. A test that
// waits for a condition fails only after wait.Deadline, and must not count as
// hanging before that.
const killerTimeout = 2 * wait.Deadline

// apply returns the texts of the changed files, by path. Several changes of one file are
// applied in order.
func (m *mutant) apply(root string) (map[string]string, error) {
	texts := make(map[string]string)
	for _, c := range m.changes {
		path := filepath.Join(root, filepath.FromSlash(c.file))
		text, alreadyChanged := texts[path]
		if !alreadyChanged {
			content, err := os.ReadFile(path)
			if err != nil {
				return nil, fmt.Errorf("the row of %s has to be adapted: %w", m.name, err)
			}
			text = string(content)
		}
		if n := strings.Count(text, c.old); n != 1 {
			return nil, fmt.Errorf("the row of %s has to be adapted: its text must occur once in %[3]s, but occurs %[2]d times:\n%[4]s", m.name, n, c.file, c.old)
		}
		texts[path] = strings.Replace(text, c.old, c.new, 1)
	}
	return texts, nil
}

// writeOverlay writes the changed files to dir and returns the file for go's -overlay.
func (m *mutant) writeOverlay(root, dir string) (string, error) {
	texts, err := m.apply(root)
	if err != nil {
		return "", err
	}
	return overlay.Write(dir, texts)
}

// packages returns the directories of the changed files, relative to the root.
func (m *mutant) packages() (dirs []string) {
	for _, c := range m.changes {
		dir, _ := filepath.Split(c.file)
		dirs = append(dirs, strings.TrimSuffix(dir, "/"))
	}
	return dirs
}

// killerNames returns the names of the tests.
func (m *mutant) killerNames() string {
	var names []string
	for _, k := range m.killers {
		names = append(names, k.String())
	}
	return strings.Join(names, ", ")
}

func (k killer) String() string {
	return strings.TrimPrefix(k.pkg, "./") + " " + k.test
}
