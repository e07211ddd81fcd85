// Conditions finds expressions that mix && and || without parentheses. It prints the position of each, and exits with
// status 1 if there is one. "make lint" runs it.
//
//	go run ./tests/conditions [DIRECTORY...]
//
// It reads all Go files under the directories, whatever their module and build tags, except for generated code, testdata
// and hidden directories. The default is the working directory.
package main

import (
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
)

func main() {
	roots := os.Args[1:]
	if len(roots) == 0 {
		roots = []string{"."}
	}
	count := 0
	for _, root := range roots {
		positions, err := findMixtures(root)
		if err != nil {
			fmt.Fprintln(os.Stderr, err)
			os.Exit(2)
		}
		for _, position := range positions {
			fmt.Printf("%s:%d\n", position.Filename, position.Line)
		}
		count += len(positions)
	}
	if count > 0 {
		fmt.Fprintf(os.Stderr, "%d expressions mix && and || without parentheses: name their parts, or return early\n", count)
		os.Exit(1)
	}
}

// findMixtures returns the position of each mixture in the files under root.
func findMixtures(root string) ([]token.Position, error) {
	var positions []token.Position
	files := token.NewFileSet()
	err := filepath.WalkDir(root, func(path string, entry fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		isIgnored := strings.HasPrefix(entry.Name(), ".") || entry.Name() == "testdata"
		if entry.IsDir() && isIgnored && path != root {
			return filepath.SkipDir
		}
		if entry.IsDir() || !strings.HasSuffix(path, ".go") {
			return nil
		}
		file, err := parser.ParseFile(files, path, nil, parser.ParseComments|parser.SkipObjectResolution)
		if err != nil || ast.IsGenerated(file) {
			return err
		}
		for _, pos := range mixturesIn(file) {
			positions = append(positions, files.Position(pos))
		}
		return nil
	})
	return positions, err
}

// mixturesIn returns the start of each chain of || that has a bare && among its operands. Because && binds more tightly,
// every mixture has this form.
func mixturesIn(file *ast.File) []token.Pos {
	var starts []token.Pos
	for node := range ast.Preorder(file) {
		or, ok := node.(*ast.BinaryExpr)
		if !ok || or.Op != token.LOR {
			continue
		}
		// All || of one chain start at the same position.
		isReported := slices.Contains(starts, or.Pos())
		isMixed := isAnd(or.X) || isAnd(or.Y)
		if isMixed && !isReported {
			starts = append(starts, or.Pos())
		}
	}
	return starts
}

func isAnd(e ast.Expr) bool {
	binary, ok := e.(*ast.BinaryExpr)
	return ok && binary.Op == token.LAND
}
