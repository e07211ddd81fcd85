package goapi

import (
	"fmt"
	"go/types"
	"maps"
	"os"
	"slices"
	"strings"
	"testing"

	"golang.org/x/exp/apidiff"

	"github.com/flotilla-kv/flotilla/tests/internal/releases"
)

// TestReleasedAPI checks that any program that compiles against a release also compiles against the current source,
// and that additions.txt lists each new name.
func TestReleasedAPI(t *testing.T) {
	knownExceptions := readExceptions(t, "exceptions.txt")
	root := releases.Root(t)
	externalImporter := dependencies(t, root)
	current, err := load(t, os.DirFS(root), externalImporter)
	if err != nil {
		t.Fatal(err)
	}
	releasesByBreak := make(map[string][]string)
	var latest []*types.Package
	for _, r := range releases.All {
		released, err := load(t, os.DirFS(r.Source(t)), externalImporter)
		if err != nil {
			// The release may import a package that the current source does not. If its API uses that package, a break
			// that says "invalid type" is reported below.
			t.Logf("release %s: %v", r.Version, err)
		}
		if !slices.ContainsFunc(released, func(p *types.Package) bool { return p.Name() == "client" && p.Scope().Lookup("Client") != nil }) {
			t.Fatalf("release %s has no client.Client: nothing would be checked", r.Version)
		}
		for _, message := range findBreaks(released, current, knownExceptions) {
			releasesByBreak[message] = append(releasesByBreak[message], r.Version)
		}
		latest = released
	}
	checkAdditions(t, findAdditions(latest, current, knownExceptions))
	for _, message := range slices.Sorted(maps.Keys(releasesByBreak)) {
		t.Errorf("%s (breaks programs for %s)", message, strings.Join(releasesByBreak[message], ", "))
	}
	for _, line := range knownExceptions.unused() {
		t.Errorf("exceptions.txt: %q matches nothing: delete it", line)
	}
}

func sameName(name string) string { return name }

// findBreaks returns the incompatible changes that are not listed as exceptions.
func findBreaks(released, current []*types.Package, knownExceptions exceptions) (messages []string) {
	for _, change := range apidiff.Changes(merge(released, knownExceptions.currentName), merge(current, sameName)).Changes {
		message := strings.ReplaceAll(change.Message, exportedPrefix, "")
		if change.Compatible || knownExceptions.accepts(message) {
			continue
		}
		if name, removed := strings.CutSuffix(message, ": removed"); removed && isInternal(name) && strings.Count(name, ".") == 1 {
			message += ", or moved: then list it in exceptions.txt"
		}
		messages = append(messages, message)
	}
	return messages
}

func isInternal(name string) bool { return strings.Contains("/"+name, "/internal/") }

// arrow separates the old and the current name of an internal type or package.
const arrow = " -> "

// exceptions maps each line of exceptions.txt or additions.txt to whether it has matched anything.
type exceptions map[string]bool

func readExceptions(t *testing.T, file string) exceptions {
	text, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	e, err := parseExceptions(string(text))
	if err != nil {
		t.Fatalf("%s: %v", file, err)
	}
	return e
}

func parseExceptions(text string) (exceptions, error) {
	e := make(exceptions)
	hasReason := false
	for line := range strings.Lines(text) {
		switch line = strings.TrimSpace(line); {
		case line == "" || line[0] == '#':
			hasReason = line != ""
		case !hasReason:
			return nil, fmt.Errorf("%q has no comment above it that gives the reason", line)
		case strings.Contains(line, arrow) && !isInternal(strings.Fields(line)[0]):
			return nil, fmt.Errorf("%q moves a type that is not internal: leave an alias behind instead", line)
		default:
			e[line] = false
		}
	}
	return e, nil
}

// accepts reports whether a change is accepted, and marks its exception as used.
func (e exceptions) accepts(message string) bool {
	_, listed := e[message]
	if listed {
		e[message] = true
	}
	return listed
}

// currentName returns the current name of a type. An entry for the type takes precedence over one for its package.
func (e exceptions) currentName(name string) string {
	dir, _, _ := strings.Cut(name, ".")
	for _, from := range []string{name, dir} {
		for line := range e {
			if to, listed := strings.CutPrefix(line, from+arrow); listed {
				e[line] = true
				return to + name[len(from):]
			}
		}
	}
	return name
}

func (e exceptions) unused() []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(e)), func(line string) bool { return e[line] })
}
