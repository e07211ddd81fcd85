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

// userPackages are the packages that the manual offers to programs. Of shardctrler/shardmap and api/flotilla/v1, the test
// checks the types that programs can reach from these.
var userPackages = []string{
	"client", "client/partition", "node/flotillatest",
	"raft", "raft/logstore", "raft/multiraft", "raft/peer", "raft/rsm", "raft/statestore", "raft/transport",
}

func forUsers(t *testing.T, packages []*types.Package) []*types.Package {
	packages = slices.DeleteFunc(packages, func(p *types.Package) bool {
		return !slices.Contains(userPackages, strings.TrimPrefix(p.Path(), module))
	})
	if len(packages) != len(userPackages) {
		t.Fatalf("found only %v of the packages %v", packages, userPackages)
	}
	return packages
}

// TestReleasedAPI checks that a program that uses these packages of the latest release also compiles against the current
// source.
func TestReleasedAPI(t *testing.T) {
	knownExceptions := readExceptions(t, "exceptions.txt")
	root, latest := releases.Root(t), releases.Latest()
	externalImporter := dependencies(t, root)
	current, err := load(t, os.DirFS(root), externalImporter)
	if err != nil {
		t.Fatal(err)
	}
	released, err := load(t, os.DirFS(latest.Source(t)), externalImporter)
	if err != nil {
		// The release may import a package that the current source does not. If its API uses that package, a break
		// that says "invalid type" is reported below.
		t.Logf("release %s: %v", latest.Version, err)
	}
	for _, message := range findBreaks(forUsers(t, released), forUsers(t, current), knownExceptions) {
		t.Errorf("%s (breaks programs for %s)", message, latest.Version)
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

// exceptions maps each line of exceptions.txt to whether it has matched anything.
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
		case strings.Contains(line, arrow) && !mayMove(line):
			return nil, fmt.Errorf("%q moves a type that is not internal: leave an alias behind instead", line)
		default:
			e[line] = false
		}
	}
	return e, nil
}

// mayMove reports whether a line names something that programs can reach only through an alias, a field or a signature:
// it was internal, or it has become so and was in no package for users.
func mayMove(line string) bool {
	from, to, _ := strings.Cut(line, arrow)
	dir, _, _ := strings.Cut(from, ".")
	return isInternal(from) || (isInternal(to) && !slices.Contains(userPackages, dir))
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
