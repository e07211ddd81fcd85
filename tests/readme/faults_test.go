package readme

import (
	"slices"
	"strings"
	"testing"
)

// TestEachFaultHasTests compares docs/reference/faults.md with tests/faults.txt. They must have the same faults,
// and each fault must have tests that exist.
func TestEachFaultHasTests(t *testing.T) {
	documentedFaults, testsByFault := describedFaults(read(t, "docs/reference/faults.md")), coveredFaults(t)
	if len(documentedFaults) < 50 {
		t.Fatalf("found only %d faults in docs/reference/faults.md", len(documentedFaults))
	}
	for _, fault := range documentedFaults {
		if len(testsByFault[fault]) == 0 {
			t.Errorf("tests/faults.txt has no tests for %q", fault)
		}
	}
	packagesOf := testsByName(t)
	for fault, tests := range testsByFault {
		if !slices.Contains(documentedFaults, fault) {
			t.Errorf("docs/reference/faults.md has no row for %q", fault)
		}
		for _, test := range tests {
			if packages := packagesOf[test.name]; !slices.Contains(packages, test.dir) {
				t.Errorf("tests/faults.txt names %s in %s, but the packages with it are %v", test.name, test.dir, packages)
			}
		}
	}
}

// describedFaults returns the first cell of each table row in a page, except for header rows.
func describedFaults(page string) (faults []string) {
	inBody := false
	for line := range strings.Lines(page) {
		switch row, isRow := strings.CutPrefix(line, "| "); {
		case !isRow:
			inBody = strings.HasPrefix(line, "|---")
		case inBody:
			fault, _, _ := strings.Cut(row, " | ")
			faults = append(faults, fault)
		}
	}
	return faults
}

type namedTest struct{ dir, name string }

// coveredFaults reads tests/faults.txt, which describes its own format.
func coveredFaults(t *testing.T) map[string][]namedTest {
	t.Helper()
	testsByFault, fault := make(map[string][]namedTest), ""
	for line := range strings.Lines(read(t, "tests/faults.txt")) {
		switch words := strings.Fields(line); {
		case len(words) == 0 || line[0] == '#':
		case line[0] != '\t':
			fault = strings.TrimSpace(line)
			if _, isDuplicate := testsByFault[fault]; isDuplicate {
				t.Errorf("tests/faults.txt has %q twice", fault)
			}
			testsByFault[fault] = nil
		default:
			for _, word := range words[1:] {
				name, _, _ := strings.Cut(word, "/") // without the subtest
				testsByFault[fault] = append(testsByFault[fault], namedTest{dir: words[0], name: name})
			}
		}
	}
	return testsByFault
}
