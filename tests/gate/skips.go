package main

import (
	"bytes"
	"cmp"
	_ "embed"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"
)

//go:embed expected.txt
var expectedFile string

// skip is a test that was skipped. The skip file of a run has one skip per line, as JSON.
type skip struct{ Package, Test, Why string }

func appendSkips(skipFile string, skips []skip) error {
	var lines bytes.Buffer
	for _, s := range skips {
		if err := json.NewEncoder(&lines).Encode(s); err != nil {
			return err
		}
	}
	file, err := os.OpenFile(skipFile, os.O_WRONLY|os.O_APPEND, 0)
	if err != nil {
		return err
	}
	_, err = file.Write(lines.Bytes()) // a single write, because make -j runs several gates at once
	return errors.Join(err, file.Close())
}

// readSkips returns the skips in a skip file, sorted and without duplicates.
func readSkips(skipFile string) (skips []skip, err error) {
	lines, err := os.ReadFile(skipFile)
	if err != nil {
		return nil, err
	}
	for line := range bytes.Lines(lines) {
		var s skip
		if err := json.Unmarshal(line, &s); err != nil {
			return nil, fmt.Errorf("%s: %w", skipFile, err)
		}
		skips = append(skips, s)
	}
	slices.SortFunc(skips, func(a, b skip) int {
		return cmp.Or(cmp.Compare(a.Package, b.Package), cmp.Compare(a.Why, b.Why), cmp.Compare(a.Test, b.Test))
	})
	return slices.Compact(skips), nil
}

// expectation is a line of expected.txt: a skip that is allowed. That file describes its own format.
type expectation struct{ pkg, test, message string }

var expectationLine = regexp.MustCompile(`^(\S+) +(\S+) +(anybody|root|non-root) +(\S.*)$`)

// parseExpected returns the expectations that apply to this user.
func parseExpected(text string, isRoot bool) (expected []expectation, err error) {
	for i, line := range strings.Split(text, "\n") {
		if line = strings.TrimSpace(line); line == "" || line[0] == '#' {
			continue
		}
		fields := expectationLine.FindStringSubmatch(line)
		if fields == nil {
			return nil, fmt.Errorf("expected.txt:%d: want a package, a test, one of anybody, root and non-root, and a message", i+1)
		}
		if user := fields[3]; user == "anybody" || (user == "root") == isRoot {
			expected = append(expected, expectation{pkg: fields[1], test: fields[2], message: fields[4]})
		}
	}
	return expected, nil
}

func (e expectation) covers(s skip) bool {
	return e.pkg == s.Package && strings.Contains(s.Why, e.message) &&
		(e.test == "*" || e.test == s.Test || strings.HasPrefix(s.Test, e.test+"/"))
}

// summarize returns the summary that ends a run, and the number of unexpected skips. It groups the tests of a package
// by reason. If strict is true, it marks the unexpected ones.
func summarize(skips []skip, expected []expectation, strict bool) (_ string, unexpected int) {
	var text strings.Builder
	fmt.Fprintf(&text, "== skipped tests: %d\n", len(skips))
	for i, s := range skips {
		if i == 0 || skips[i-1].Package != s.Package || skips[i-1].Why != s.Why {
			fmt.Fprintf(&text, "%s: %s\n", s.Package, s.Why)
		}
		mark := ""
		if !slices.ContainsFunc(expected, func(e expectation) bool { return e.covers(s) }) {
			unexpected++
			if strict {
				mark = "  UNEXPECTED"
			}
		}
		fmt.Fprintf(&text, "    %s%s\n", s.Test, mark)
	}
	return text.String(), unexpected
}
