package virtual

import (
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

func allTrips() []tripRow {
	return slices.Concat(clientTrips, otherCallTrips, collectionTrips, scanTrips, redisTrips, snapshotTrips, programTrips, etcdTrips)
}

// TestEveryGoCallHasItsRoundTrips wants a row for each method of the client that takes a context or a request. The reads
// of a Tx take neither. They are part of the rows for Update.
func TestEveryGoCallHasItsRoundTrips(t *testing.T) {
	hasRow := map[string]bool{"GRPCDialer.Dial": true} // It is part of a new client's first Put.
	for _, row := range allTrips() {
		method, _, _ := strings.Cut(row.name, ",")
		hasRow[method] = true
	}
	paths, err := filepath.Glob("../../client/*.go")
	if len(paths) == 0 {
		t.Fatalf("found no source of the client (error %v)", err)
	}
	for _, path := range slices.DeleteFunc(paths, func(path string) bool { return strings.HasSuffix(path, "_test.go") }) {
		file, err := parser.ParseFile(token.NewFileSet(), path, nil, parser.SkipObjectResolution)
		mustSucceed(t, err)
		for _, declaration := range file.Decls {
			f, ok := declaration.(*ast.FuncDecl)
			if !ok || f.Recv == nil || !f.Name.IsExported() || f.Type.Params.NumFields() == 0 {
				continue
			}
			method := strings.TrimPrefix(types.ExprString(f.Recv.List[0].Type), "*") + "." + f.Name.Name
			takes := types.ExprString(f.Type.Params.List[0].Type)
			if (takes == "context.Context" || takes == "*flotillav1.Request") && ast.IsExported(method) && !hasRow[method] {
				t.Errorf("%s has no row with its round trips", method)
			}
		}
	}
}

// TestTheManualHasTheMeasuredRoundTrips compares the table in docs/reference/sizing.md with the rows of the same
// names. Semicolons separate several names in one cell.
func TestTheManualHasTheMeasuredRoundTrips(t *testing.T) {
	measured := make(map[string]string)
	for _, row := range allTrips() {
		measured[row.name] = fmt.Sprint(row.near, " and ", row.far)
	}
	page, err := os.ReadFile("../../docs/reference/sizing.md")
	mustSucceed(t, err)
	_, table, found := strings.Cut(string(page), "| operation | near | far | notes |\n|---|---|---|---|\n")
	if !found {
		t.Fatal("docs/reference/sizing.md has no table of round trips")
	}
	table, _, _ = strings.Cut(table, "\n\n")
	for line := range strings.Lines(strings.ReplaceAll(table, "`", "")) {
		cells := strings.Split(strings.TrimPrefix(line, "| "), " | ")
		for name := range strings.SplitSeq(cells[0], "; ") {
			if listed := cells[1] + " and " + cells[2]; listed != measured[name] {
				t.Errorf("docs/reference/sizing.md lists %s round trips for %q, but its row has %q", listed, name, measured[name])
			}
		}
	}
}
