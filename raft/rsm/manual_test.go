package rsm

import (
	"os"
	"strings"
	"testing"
)

func TestTheManualQuotesTheExample(t *testing.T) {
	checkQuotes(t, "docs/raft.md", "example_test.go")
	checkQuotes(t, "docs/reference/raft-service.md", "example_service_test.go")
}

// checkQuotes checks that each block of Go code in a page of the manual occurs in the given source file.
func checkQuotes(t *testing.T, page, source string) {
	readFile := func(path string) string {
		b, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		return strings.ReplaceAll(string(b), "\t", "")
	}
	example, blocks := readFile(source), strings.Split(readFile("../../"+page), "```go\n")[1:]
	if len(blocks) == 0 {
		t.Errorf("%s has no Go code", page)
	}
	for _, block := range blocks {
		if code, _, _ := strings.Cut(block, "```"); !strings.Contains(example, code) {
			t.Errorf("%s has code that the example does not have:\n%s", page, code)
		}
	}
}
