package arch

import (
	"go/ast"
	"go/parser"
	"go/token"
	"maps"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// The doc.go of each package that other modules can import has one of these sentences.
const (
	forUsers = "This package is for users: its API is kept from release to release."
	forNodes = "This package is a part of the node, and its API may change in any release."
)

// importableFiles returns the source files of the packages that other modules can import, by package.
func importableFiles(t *testing.T) map[string][]string {
	private := regexp.MustCompile(`^(cmd|tests|examples|deploy)/|(^|/)(internal|testdata)/|_test\.go$`)
	files := make(map[string][]string)
	eachFile(t, func(pkg, file string, _ []string) {
		if !private.MatchString(file) {
			files[pkg] = append(files[pkg], file)
		}
	})
	if files["client"] == nil {
		t.Fatal("found no package client: the check is probably broken")
	}
	return files
}

// exportedComments returns the comments of a file that go doc shows, each on one line.
func exportedComments(t *testing.T, path string) (comments []string) {
	t.Helper()
	file, err := parser.ParseFile(token.NewFileSet(), filepath.Join("../..", path), nil, parser.ParseComments|parser.SkipObjectResolution)
	if err != nil {
		t.Fatal(err)
	}
	ast.FileExports(file)
	file.Decls = slices.DeleteFunc(file.Decls, func(decl ast.Decl) bool {
		method, ok := decl.(*ast.FuncDecl)
		return ok && method.Recv != nil && !token.IsExported(firstIdentifier(method.Recv.List[0].Type))
	})
	for node := range ast.Preorder(file) {
		if comment, ok := node.(*ast.CommentGroup); ok {
			comments = append(comments, strings.Join(strings.Fields(comment.Text()), " "))
		}
	}
	return comments
}

func docSays(t *testing.T, pkg, sentence string) bool {
	return strings.Contains(strings.Join(exportedComments(t, pkg+"/doc.go"), "\n"), sentence)
}

func TestEachPackageSaysWhomItIsFor(t *testing.T) {
	for _, pkg := range slices.Sorted(maps.Keys(importableFiles(t))) {
		if docSays(t, pkg, forUsers) == docSays(t, pkg, forNodes) {
			t.Errorf("%s/doc.go must say either %q or %q", pkg, forUsers, forNodes)
		}
	}
}

// A reader of go doc wants to know what the package does today. What an upgrade needs belongs into the changelog.
func TestPackagesForUsersNameNoOldRelease(t *testing.T) {
	oldRelease := regexp.MustCompile(`(?:^|[^\d.])0\.\d+\.\d+(?:$|[^\d.]|\.$|\. )|(?i:\b(?:old|older|earlier|previous) releases?\b)`)
	for pkg, files := range importableFiles(t) {
		if !docSays(t, pkg, forUsers) {
			continue
		}
		for _, file := range files {
			for _, comment := range exportedComments(t, file) {
				if mention := oldRelease.FindString(comment); mention != "" {
					t.Errorf("%s names an old release (%q) in: %.200s", file, mention, comment)
				}
			}
		}
	}
}
