package arch

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

// TestTheTagLongGoesWithTheName: "make long" runs the tests named TestLong... of the packages that have
// files with the tag long. Any other test in such a file would never run, and a TestLong... elsewhere
// would have its long size in "make test".
func TestTheTagLongGoesWithTheName(t *testing.T) {
	constraint := regexp.MustCompile(`(?m)^//go:build (.*)$`)
	ofProcesses := regexp.MustCompile(`\b(process|chaos|browser)\b`)
	test := regexp.MustCompile(`(?m)^func (Test\w+)\(`)
	eachFile(t, func(_, file string, _ []string) {
		if !strings.HasSuffix(file, "_test.go") {
			return
		}
		text, err := os.ReadFile(filepath.Join("../..", file))
		if err != nil {
			t.Fatal(err)
		}
		tags := ""
		if found := constraint.FindSubmatch(text); found != nil {
			tags = string(found[1])
		}
		if ofProcesses.MatchString(tags) {
			return // their targets select by tag alone
		}
		for _, found := range test.FindAllSubmatch(text, -1) {
			if name := string(found[1]); strings.HasPrefix(name, "TestLong") != (tags == "long") {
				t.Errorf("%s: %s: a test is named TestLong... if and only if its file has //go:build long", file, name)
			}
		}
	})
}
