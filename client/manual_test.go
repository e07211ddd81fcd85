package client

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
)

func fileText(t *testing.T, path string) string {
	b, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	return string(b)
}

func TestTheManualQuotesTheExamples(t *testing.T) {
	var examples strings.Builder
	for _, pattern := range []string{"example*_test.go", "partition/example*_test.go", "../examples/*/*.go"} {
		paths, _ := filepath.Glob(pattern)
		for _, path := range paths {
			examples.WriteString(fileText(t, path))
		}
	}
	for _, page := range []string{
		"../docs/client.md", "../docs/routing.md", "../docs/partitions.md",
		"../docs/reference/client.md", "../docs/reference/routing.md", "../docs/reference/partitions.md",
	} {
		for _, block := range strings.Split(fileText(t, page), "```go\n")[1:] {
			code, _, _ := strings.Cut(block, "```")
			if strings.HasPrefix(code, "func ") && !strings.Contains(examples.String(), code) {
				t.Errorf("%s has a function that the examples do not have:\n%s", page, code)
			}
		}
	}
}

// TestTheGuideQuotesTheCounter ignores indentation, because the guide shows parts of functions.
func TestTheGuideQuotesTheCounter(t *testing.T) {
	unindented := func(path string) string { return strings.ReplaceAll(fileText(t, path), "\t", "") }
	example := unindented("../examples/counter/main.go")
	for _, block := range strings.Split(unindented("../docs/partitions.md"), "```go\n")[1:] {
		if code, _, _ := strings.Cut(block, "```"); !strings.Contains(example, code) {
			t.Errorf("docs/partitions.md has code that examples/counter does not have:\n%s", code)
		}
	}
}

// TestTheExamplesAreShort counts the lines that are neither blank nor comments.
func TestTheExamplesAreShort(t *testing.T) {
	functionSource := func(name string) string {
		_, rest, _ := strings.Cut(fileText(t, "example_coordination_test.go"), "\nfunc "+name+"(")
		body, _, _ := strings.Cut(rest, "\n}\n")
		return body + "\n}"
	}
	for code, limit := range map[string]int{
		functionSource("lead"): 15, functionSource("configure"): 20, functionSource("transfer"): 15,
		fileText(t, "../examples/bank/main.go"): 60, fileText(t, "../examples/counter/main.go"): 100,
	} {
		lines := 0
		for line := range strings.Lines(code) {
			if line = strings.TrimSpace(line); line != "" && !strings.HasPrefix(line, "//") {
				lines++
			}
		}
		if lines < 3 || lines > limit {
			t.Errorf("%d lines, want from 3 to %d:\n%s", lines, limit, code)
		}
	}
}

func TestTheManualHasEveryCode(t *testing.T) {
	page := fileText(t, "../docs/reference/grpc.md")
	for name := range flotillav1.Code_value {
		if name != "OK" && !strings.Contains(page, "`"+name+"`") {
			t.Errorf("docs/reference/grpc.md lacks the code %s", name)
		}
	}
}

func TestTheRecipesQuoteTheirExamples(t *testing.T) {
	examples := fileText(t, "example_recipes_test.go")
	blocks := strings.Split(fileText(t, "../docs/recipes.md"), "```go\n")[1:]
	if len(blocks) == 0 {
		t.Fatal("docs/recipes.md has no Go code")
	}
	for _, block := range blocks {
		if code, _, _ := strings.Cut(block, "```"); !strings.Contains(examples, code) {
			t.Errorf("docs/recipes.md has code that the examples do not have:\n%s", code)
		}
	}
}
