package main

import (
	"cmp"
	_ "embed"
	"fmt"
	"regexp"
	"slices"
	"strings"
)

//go:embed expected.txt
var expectedFile string

// skip is a test that was skipped.
type skip struct{ Package, Test, Why string }

// sortSkips returns the skips sorted and without duplicates.
func sortSkips(skips []skip) []skip {
	return slices.Compact(slices.SortedFunc(slices.Values(skips), func(a, b skip) int {
		return cmp.Or(cmp.Compare(a.Package, b.Package), cmp.Compare(a.Why, b.Why), cmp.Compare(a.Test, b.Test))
	}))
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
	skips = sortSkips(skips)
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
