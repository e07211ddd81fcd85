package readme

import (
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"unicode"
)

const root = "../.."

// These patterns match the parts of a Markdown page that the tests check.
var (
	linkPattern     = regexp.MustCompile(`\]\(([^()\s]+)\)`)
	headingPattern  = regexp.MustCompile(`^#{1,6} +(.+)$`)
	codeFilePattern = regexp.MustCompile("`([\\w./-]+/[\\w.-]+\\.(?:go|proto|md))`")
	testNamePattern = regexp.MustCompile(`\b(?:Test|Fuzz)[A-Z]\w*`)
	testFuncPattern = regexp.MustCompile(`(?m)^func ((?:Test|Fuzz)[A-Z]\w*)\(`)
)

// TestLinks checks that every link between files of the repository leads to an existing file and heading. It also
// checks the file names that appear in `code` spans. It ignores links to other sites.
func TestLinks(t *testing.T) {
	pages := readFiles(t, ".md")
	anchors := make(map[string]map[string]bool)
	for path, text := range pages {
		anchors[path] = anchorsOf(text)
	}
	for path, text := range pages {
		for _, match := range linkPattern.FindAllStringSubmatch(withoutCode(text), -1) {
			if strings.Contains(match[1], "://") {
				continue
			}
			file, anchor, _ := strings.Cut(match[1], "#")
			target := path
			if file != "" {
				target = filepath.Join(filepath.Dir(path), file)
			}
			if _, err := os.Stat(filepath.Join(root, target)); err != nil {
				t.Errorf("%s links to %s, which does not exist", path, match[1])
			} else if anchor != "" && !anchors[target][anchor] {
				t.Errorf("%s links to %s, but %s has no such heading", path, match[1], target)
			}
		}
		for _, match := range codeFilePattern.FindAllStringSubmatch(text, -1) {
			if _, err := os.Stat(filepath.Join(root, match[1])); err != nil {
				t.Errorf("%s names %s, which does not exist", path, match[1])
			}
		}
	}
}

// TestTheIndexListsEveryPage checks that a reader can reach each page of the manual from docs/README.md. Plans of
// unfinished work are no part of the manual.
func TestTheIndexListsEveryPage(t *testing.T) {
	index := read(t, "docs/README.md")
	for path := range readFiles(t, ".md") {
		name, isPage := strings.CutPrefix(filepath.ToSlash(path), "docs/")
		isLeftOut := name == "README.md" || strings.HasPrefix(name, "plan-") || strings.HasPrefix(name, "decisions/")
		if isPage && !isLeftOut && !strings.Contains(index, "]("+name+")") {
			t.Errorf("docs/README.md does not list %s", path)
		}
	}
}

// TestPagesOfReleasesStay checks the pages that the last release's messages and packages name. Those of alerts are in
// tests/alerts.
func TestPagesOfReleasesStay(t *testing.T) {
	for _, page := range []string{"etcd", "install", "migrate", "monitoring", "operations", "security"} {
		read(t, "docs/"+page+".md")
	}
}

// TestPagesInComments checks that the pages that Go files mention exist. A prefix of the file name is enough, so
// that a design decision can be cited by its number alone.
func TestPagesInComments(t *testing.T) {
	pagePattern := regexp.MustCompile(`\bdocs/[\w/-]+(?:\.md)?`)
	for path, text := range readFiles(t, ".go") {
		for _, name := range pagePattern.FindAllString(text, -1) {
			if paths, err := filepath.Glob(filepath.Join(root, name+"*")); err != nil || len(paths) == 0 {
				t.Errorf("%s names %s, which does not exist", path, name)
			}
		}
	}
}

// TestNamedTestsExist checks that the tests that the pages mention exist.
func TestNamedTestsExist(t *testing.T) {
	tests := testsByName(t)
	for path, text := range readFiles(t, ".md") {
		for _, name := range testNamePattern.FindAllString(text, -1) {
			if tests[name] == nil && !strings.HasSuffix(name, "NAME") {
				t.Errorf("%s names %s, which does not exist", path, name)
			}
		}
	}
}

// TestTheGoOfTheReadmeIsItsExample checks that each Go snippet of the README is part of an example, and that one of the
// README's commands runs that program.
func TestTheGoOfTheReadmeIsItsExample(t *testing.T) {
	page := read(t, "README.md")
	rest := page
	for _, example := range []string{"examples/hello", "examples/locate"} {
		_, rest, _ = strings.Cut(rest, "```go\n")
		block, _, _ := strings.Cut(rest, "```")
		program := strings.ReplaceAll(read(t, example+"/main.go"), "\n\t", "\n")
		if block == "" || !strings.Contains(program, block) {
			t.Errorf("%s/main.go does not have the README's lines:\n%s", example, block)
		}
		if !strings.Contains(page, "$ bin/"+filepath.Base(example)+" ") {
			t.Errorf("no command of the README runs %s", example)
		}
	}
	if strings.Contains(rest, "```go\n") {
		t.Error("the README has a Go snippet without an example")
	}
}

// read returns a file of the repository.
func read(t *testing.T, path string) string {
	t.Helper()
	text, err := os.ReadFile(filepath.Join(root, path))
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

// testsByName maps each test name to the packages that have such a test.
func testsByName(t *testing.T) map[string][]string {
	t.Helper()
	tests := make(map[string][]string)
	for path, text := range readFiles(t, "_test.go") {
		for _, match := range testFuncPattern.FindAllStringSubmatch(text, -1) {
			tests[match[1]] = append(tests[match[1]], filepath.ToSlash(filepath.Dir(path)))
		}
	}
	return tests
}

// readFiles reads all files of the repository whose names end in suffix.
func readFiles(t *testing.T, suffix string) map[string]string {
	t.Helper()
	contents := make(map[string]string)
	err := filepath.WalkDir(root, func(path string, entry fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case entry.IsDir() && path != root && (strings.HasPrefix(entry.Name(), ".") || entry.Name() == "testdata" || entry.Name() == "node_modules"):
			return filepath.SkipDir
		case entry.IsDir() && (path == filepath.Join(root, "bin") || path == filepath.Join(root, "dist")):
			return filepath.SkipDir // build output and downloads, such as the source of Redis
		case entry.IsDir() || !strings.HasSuffix(path, suffix):
			return nil
		}
		text, err := os.ReadFile(path)
		if err != nil {
			return err
		}
		name, err := filepath.Rel(root, path)
		contents[name] = string(text)
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	if len(contents) < 10 {
		t.Fatalf("found only %d files *%s", len(contents), suffix)
	}
	return contents
}

// anchorsOf derives a page's anchors from its headings as GitHub does: in lower case, without punctuation, and with
// dashes for spaces.
func anchorsOf(text string) map[string]bool {
	anchors := make(map[string]bool)
	for line := range strings.Lines(withoutCode(text)) {
		match := headingPattern.FindStringSubmatch(strings.TrimSpace(line))
		if match == nil {
			continue
		}
		anchors[strings.Map(func(r rune) rune {
			switch {
			case r == ' ':
				return '-'
			case r == '-' || r == '_' || unicode.IsLetter(r) || unicode.IsDigit(r):
				return unicode.ToLower(r)
			}
			return -1
		}, match[1])] = true
	}
	return anchors
}

// withoutCode removes fenced code blocks, in which "#" begins a comment rather than a heading.
func withoutCode(text string) string {
	var prose strings.Builder
	inCodeBlock := false
	for line := range strings.Lines(text) {
		if strings.HasPrefix(strings.TrimSpace(line), "```") {
			inCodeBlock = !inCodeBlock
		} else if !inCodeBlock {
			prose.WriteString(line)
		}
	}
	return prose.String()
}
