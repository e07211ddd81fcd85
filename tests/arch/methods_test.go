package arch

import (
	"go/ast"
	"go/parser"
	"go/token"
	"path/filepath"
	"strings"
	"testing"
)

// methodsMax is how many methods a type may have. A larger type usually holds several subjects. Give each its own type,
// which owns its state.
const methodsMax = 80

// largeType is an exception to methodsMax.
type largeType struct {
	// methodsMax keeps the type from growing unnoticed.
	methodsMax int
	reason     string
}

// largeTypes lists the types that may have more methods.
var largeTypes = map[string]largeType{
	"client.Client":           {115, "it is the public API of Go programs, with a method for each operation"},
	"shardctrler.Controller":  {135, "it has a method for each RPC of the Cluster service"},
	"raft.Raft":               {155, "it is public, and all rules of Raft share the state of one replica"},
	"internal/routing.Router": {135, "it is public, and one step decides about routes, retries and transactions together"},

	"shardkv/internal/machine.Machine":    {165, "each kind of log entry has its methods, and all change the state of one group"},
	"shardkv/internal/leader.Group":       {100, "one step decides about all requests of a group, which wait in the same lock tables"},
	"shardctrler/internal/topology.draft": {115, "each command of the config group has its methods, and all change one State"},
	"internal/redis/commands.Call":        {145, "its methods parse the arguments and build the replies of all Redis commands"},
}

func TestNoTypeHasTooManyMethods(t *testing.T) {
	counts := countMethods(t)
	for name, count := range counts {
		limit := max(methodsMax, largeTypes[name].methodsMax)
		if count > limit {
			t.Errorf("%s has %d methods, and may have %d: move a subject into a type or package of its own", name, count, limit)
		}
	}
	for name, exception := range largeTypes {
		if counts[name] <= methodsMax {
			t.Errorf("%s has only %d methods: remove it from largeTypes", name, counts[name])
		}
		if exception.reason == "" {
			t.Errorf("%s is in largeTypes without a reason", name)
		}
	}
}

// countMethods returns the number of methods that each type declares, by "folder.Type". It reads the files of all build
// tags, except for tests and generated code. A method with a variant for each tag counts once.
func countMethods(t *testing.T) map[string]int {
	t.Helper()
	counts := make(map[string]int)
	isCounted := make(map[string]bool)
	eachFile(t, func(pkg, path string, _ []string) {
		if strings.HasSuffix(path, "_test.go") {
			return
		}
		file, err := parser.ParseFile(token.NewFileSet(), filepath.Join("../..", path), nil, parser.ParseComments|parser.SkipObjectResolution)
		if err != nil {
			t.Fatal(err)
		}
		if ast.IsGenerated(file) {
			return
		}
		for _, decl := range file.Decls {
			method, isFunc := decl.(*ast.FuncDecl)
			if !isFunc || method.Recv == nil {
				continue
			}
			typeName := pkg + "." + receiverName(method)
			if methodName := typeName + "." + method.Name.Name; !isCounted[methodName] {
				isCounted[methodName] = true
				counts[typeName]++
			}
		}
	})
	return counts
}

// receiverName returns the name of a method's type, without a star or type parameters.
func receiverName(method *ast.FuncDecl) string {
	for node := range ast.Preorder(method.Recv.List[0].Type) {
		if name, ok := node.(*ast.Ident); ok {
			return name.Name
		}
	}
	return ""
}
