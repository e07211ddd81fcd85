package resp

import (
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// TestTheDocsNameAllCommands checks that docs/reference/redis.md lists exactly the commands that the server has.
func TestTheDocsNameAllCommands(t *testing.T) {
	text, err := os.ReadFile("../../../docs/reference/redis.md")
	if err != nil {
		t.Fatal(err)
	}
	var documented, implemented []string
	for line := range strings.Lines(string(text)) {
		if strings.HasPrefix(line, "| ") {
			for _, name := range regexp.MustCompile("`([A-Z_]+)`").FindAllStringSubmatch(line, -1) {
				documented = append(documented, strings.ToLower(name[1]))
			}
		}
	}
	for name := range newCommandTable().forFinder().byName {
		implemented = append(implemented, name)
	}
	slices.Sort(documented)
	// Other tables on the page repeat some commands.
	documented = slices.Compact(documented)
	slices.Sort(implemented)
	if !slices.Equal(documented, implemented) {
		t.Errorf("the docs have %v\nthe server has %v", documented, implemented)
	}
}
