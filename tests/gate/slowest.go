package main

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
)

// The summary lists at most slowestCount packages and as many tests, and none that took less than slowSecondsMin.
const (
	slowestCount   = 10
	slowSecondsMin = 1
)

// timing is the real time that a test has taken, or a package if test is "".
type timing struct {
	pkg, test string
	seconds   float64
}

// slowest returns the lists of the slowest packages and tests. A test's time excludes its parallel subtests, so a
// subtest appears in its place if it took longer.
func slowest(timings []timing) string {
	timings = slices.SortedStableFunc(slices.Values(timings), func(a, b timing) int { return cmp.Compare(b.seconds, a.seconds) })
	var packages, tests []string
	isListed := make(map[string]bool)
	for _, t := range timings {
		topLevelTest, _, _ := strings.Cut(t.test, "/")
		key := t.pkg + " " + topLevelTest
		switch {
		case t.seconds < slowSecondsMin:
		case t.test == "":
			packages = append(packages, fmt.Sprintf("%7.1f s  %s\n", t.seconds, t.pkg))
		case !isListed[key]:
			isListed[key] = true
			tests = append(tests, fmt.Sprintf("%7.1f s  %s  %s\n", t.seconds, t.pkg, t.test))
		}
	}
	return section("slowest packages", packages) + section("slowest tests", tests)
}

func section(title string, lines []string) string {
	if len(lines) == 0 {
		return ""
	}
	return "== " + title + "\n" + strings.Join(lines[:min(len(lines), slowestCount)], "")
}
