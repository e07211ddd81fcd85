package main

import (
	"go/parser"
	"go/token"
	"testing"
)

func TestOnlyBareMixturesAreFound(t *testing.T) {
	for expression, want := range map[string]int{
		"a && b && c":                  0,
		"a || b || c":                  0,
		"a || (b && c)":                0,
		"(a || b) && c":                0,
		"a || f(b && c)":               0,
		"a || b && c":                  1,
		"a && b || c":                  1,
		"a && b || c || d && e":        1,
		"a && (b || c && d)":           1,
		"f(a || b && c, d && e || !a)": 2,
	} {
		file, err := parser.ParseFile(token.NewFileSet(), "", "package p; var _ = "+expression, 0)
		if err != nil {
			t.Fatal(err)
		}
		if got := len(mixturesIn(file)); got != want {
			t.Errorf("%s has %d mixtures, want %d", expression, got, want)
		}
	}
}
