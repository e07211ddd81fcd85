package script

import (
	"slices"
	"sync/atomic"
	"time"

	"github.com/yuin/gopher-lua/ast"

	"github.com/flotilla-kv/flotilla/internal/keys/catalog"
)

// A trial is a run of a script as a read. It ends before the first command that writes or publishes, and the Redis port
// then sends the script again as a write. So a trial saves a log entry if it succeeds, and wastes a read if it does not.

// trialTimeMax limits the work that a trial wastes. Beside a longer run, a log entry costs nothing.
const trialTimeMax = time.Second

// errTrialEnded is the reason for which a trial stops at a write. Clients never see it.
const errTrialEnded = "the script writes"

// backoffMax makes a script that keeps writing get a trial in one of 256 calls.
const backoffMax = 9

// Trials remembers how the trials of a script have ended, and decides which calls get one. It is safe for concurrent use.
type Trials struct {
	// isUseless is true if the source shows that each call writes.
	isUseless bool
	// backoff rises with each trial that ends early, and is halved by each that succeeds. From 2 on, each step doubles
	// the number of calls for one trial.
	backoff atomic.Int32
	calls   atomic.Uint32
}

// TrialsOf returns the trials of a script. It is not a method, because Script is public.
func TrialsOf(s *Script) *Trials { return &s.trials }

// Next counts a call, and reports whether it gets a trial.
func (t *Trials) Next() bool {
	if t.isUseless {
		return false
	}
	backoff := t.backoff.Load()
	return backoff < 2 || t.calls.Add(1)%(1<<(backoff-1)) == 0
}

// AreDoubtful reports whether recent trials have ended early.
func (t *Trials) AreDoubtful() bool { return t.backoff.Load() > 0 }

// EndedEarly records that a call had to be sent again as a write. Concurrent updates may be lost, which does no harm.
func (t *Trials) EndedEarly() { t.backoff.Store(min(t.backoff.Load()+1, backoffMax)) }

// Succeeded records that a trial has run to its end.
func (t *Trials) Succeeded() {
	if backoff := t.backoff.Load(); backoff > 0 {
		t.backoff.Store(backoff / 2)
	}
}

// alwaysWrites reports whether a script writes before its first branch. Applications that put their values into the source
// send a new script with each call, so Trials could learn nothing about them.
func alwaysWrites(chunk []ast.Stmt) bool {
	for _, statement := range chunk {
		var expressions []ast.Expr
		switch s := statement.(type) {
		case *ast.FuncCallStmt:
			expressions = []ast.Expr{s.Expr}
		case *ast.LocalAssignStmt:
			expressions = s.Exprs
		case *ast.AssignStmt:
			expressions = s.Rhs
		case *ast.ReturnStmt:
			expressions = s.Exprs
		case *ast.IfStmt:
			return callsWrite(s.Condition)
		default:
			return false
		}
		if slices.ContainsFunc(expressions, callsWrite) {
			return true
		}
	}
	return false
}

// callsWrite reports whether an expression is sure to call a write command.
func callsWrite(expression ast.Expr) bool {
	switch e := expression.(type) {
	case *ast.RelationalOpExpr:
		return callsWrite(e.Lhs) || callsWrite(e.Rhs)
	case *ast.FuncCallExpr:
		if len(e.Args) > 0 && isRedisCall(e.Func) {
			name, isLiteral := e.Args[0].(*ast.StringExpr)
			if isLiteral && isWriteCommand(name.Value) {
				return true
			}
		}
		return slices.ContainsFunc(e.Args, callsWrite)
	}
	return false
}

func isWriteCommand(name string) bool {
	command := catalog.Find([][]byte{[]byte(name)})
	return command != nil && countsAsWrite(command)
}

// isRedisCall reports whether an expression is redis.call or redis.pcall.
func isRedisCall(expression ast.Expr) bool {
	e, isField := expression.(*ast.AttrGetExpr)
	if !isField {
		return false
	}
	table, isName := e.Object.(*ast.IdentExpr)
	field, isLiteral := e.Key.(*ast.StringExpr)
	return isName && isLiteral && table.Value == "redis" && (field.Value == "call" || field.Value == "pcall")
}
