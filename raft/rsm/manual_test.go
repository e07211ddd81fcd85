package rsm

import (
	"os"
	"strings"
	"testing"
)

func TestTheManualQuotesTheExample(t *testing.T) {
	text := func(path string) string {
		b, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		return strings.ReplaceAll(string(b), "\t", "")
	}
	example, blocks := text("example_test.go"), strings.Split(text("../../docs/raft.md"), "```go\n")[1:]
	if len(blocks) == 0 {
		t.Error("docs/raft.md has no Go code")
	}
	for _, block := range blocks {
		if code, _, _ := strings.Cut(block, "```"); !strings.Contains(example, code) {
			t.Errorf("docs/raft.md has code that the example does not have:\n%s", code)
		}
	}
}
