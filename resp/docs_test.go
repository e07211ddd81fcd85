package resp

import (
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// TestTheDocsNameAllCommands, and no others.
func TestTheDocsNameAllCommands(t *testing.T) {
	text, err := os.ReadFile("../docs/redis.md")
	if err != nil {
		t.Fatal(err)
	}
	var documented, existing []string
	for line := range strings.Lines(string(text)) {
		if strings.HasPrefix(line, "| ") {
			for _, name := range regexp.MustCompile("`([A-Z_]+)`").FindAllStringSubmatch(line, -1) {
				documented = append(documented, strings.ToLower(name[1]))
			}
		}
	}
	for name := range newCommandTable().ofFinder().byName {
		existing = append(existing, name)
	}
	slices.Sort(documented)
	documented = slices.Compact(documented) // tables other than the list of commands name some again
	slices.Sort(existing)
	if !slices.Equal(documented, existing) {
		t.Errorf("the docs have %v\nthe server %v", documented, existing)
	}
}
