package batches

import (
	"bytes"
	"flag"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"reflect"
	"runtime/debug"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/internal/keys/access"
	"github.com/flotilla-kv/flotilla/internal/keys/catalog"
	"github.com/flotilla-kv/flotilla/internal/keys/keyspace"
	"github.com/flotilla-kv/flotilla/internal/keys/reply"
	"github.com/flotilla-kv/flotilla/internal/redis/commands"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
)

var (
	programsFlag  = flag.Int("programs", programsDefault, "how many programs TestRandomProgramsKeepToTheirRights runs")
	firstSeedFlag = flag.Uint64("first", 1, "the first `seed` of TestRandomProgramsKeepToTheirRights")
)

const (
	programsDefault = 60_000
	programsPerSeed = 2000
	usersPerSeed    = 40
)

// setUsers sets the users of an interpreter. rules maps each name to its arguments for ACL SETUSER.
func setUsers(t *testing.T, interpreter *Interpreter, rules map[string][]string) {
	t.Helper()
	m := &shardmap.Map{Access: shardmap.Access{Revision: interpreter.Users.Table().Revision + 1}}
	for name, words := range rules {
		stored, err := access.Edit(name, "", words)
		if err != nil {
			t.Fatalf("%q: %v", words, err)
		}
		m.Access.Users = append(m.Access.Users, shardmap.User{Name: name, Rules: stored, Revision: m.Access.Revision})
	}
	interpreter.Users.Follow(m)
}

// runAs runs commands as a program of a user, and ends the program as a batch does.
func runAs(t *testing.T, interpreter *Interpreter, env *commands.Env, user string, programCommands ...Command) *Program {
	p := &Program{Commands: slices.Clone(programCommands)}
	for i := range p.Commands {
		p.Commands[i].User = user
	}
	switch {
	case !interpreter.Run(p, env):
		t.Fatalf("the program did not finish: %s", programText(p))
	case p.IsRefused():
		env.Space.Undo()
	default:
		env.Space.Keep()
	}
	return p
}

func programText(p *Program) string {
	var b strings.Builder
	for i, c := range p.Commands {
		fmt.Fprintf(&b, "\n  as %q in database %d, once %t: %q", c.User, c.Database, c.Once != nil, c.Args)
		if i < len(p.Answer.Results) {
			fmt.Fprintf(&b, "\n    %.300q", p.Answer.Results[i].Value)
		}
	}
	return b.String() + "\n  " + p.Answer.Message
}

func isRefusal(text []byte) bool {
	return bytes.Contains(text, []byte("NOPERM")) || bytes.Contains(text, []byte("The user executing")) || bytes.Contains(text, []byte("ACL permissions"))
}

// rightsCheck runs random programs, and counts how they end.
type rightsCheck struct {
	*testing.T
	*generator
	world *world
	seed  uint64
	// loggedRefusals is the number of refusals logged so far.
	loggedRefusals uint64

	// programs counts all programs.
	programs int
	// allowed counts the programs that ran without a refusal, and refused those in which a command was refused.
	allowed, refused int
	// guarded counts the programs that the guard of the keyspace.Space refused when they accessed a key.
	guarded int
	// compared counts the programs that were compared with a run without a user.
	compared int
	// pages counts the programs that changed pages of large values.
	pages int
	// succeeded is the set of commands that have run without an error at least once.
	succeeded map[*catalog.Entry]bool
}

// TestRandomProgramsKeepToTheirRights runs random programs as random users, several on each keyspace.Space. A program
// must not load a key without a right to it, change a key without the right to write it, or leak the mark (a unique
// number in the value) of a key that it may not read. Conversely, a user with enough rights must get the same results
// as a program without a user.
//
//	go test ./shardkv/internal/batches -run RandomPrograms -v -timeout 0 -programs 10000000
func TestRandomProgramsKeepToTheirRights(t *testing.T) {
	// Collect garbage less often. The heap is small, and each collection drops the pooled Lua interpreters.
	defer debug.SetGCPercent(debug.SetGCPercent(800))
	interpreter := NewInterpreter(nil, slog.New(slog.NewTextHandler(t.Output(), nil)))
	r := &rightsCheck{T: t, generator: newGenerator(interpreter), world: newWorld(t), succeeded: make(map[*catalog.Entry]bool)}
	startedAt := time.Now()
	for r.seed = *firstSeedFlag; r.programs < *programsFlag; r.seed++ {
		r.Rand = rand.New(rand.NewPCG(r.seed, 0))
		users := r.newUsers()
		for end := r.programs + programsPerSeed; r.programs < end; {
			if r.oneIn(5) {
				r.uncheckedRound(users)
			} else {
				r.round(users)
			}
		}
	}
	t.Logf("%d programs, %.0f a second: %d allowed, %d with a refused command, %d refused by the guard; %d compared with a run without a user, %d changed pages",
		r.programs, float64(r.programs)/time.Since(startedAt).Seconds(), r.allowed, r.refused, r.guarded, r.compared, r.pages)
	if r.programs < programsDefault {
		return
	}
	if n := r.programs; r.allowed < n/4 || r.refused < n/4 || r.guarded < n/50 || r.compared < n/8 || r.pages < n/1000 {
		t.Error("too few programs of one kind: the generator has to be adapted")
	}
	for _, c := range catalog.All() {
		// PFSELFTEST is slow and has no keys. OBJECT FREQ always fails.
		if c.Runs && !r.succeeded[c] && c.Name != "pfselftest" && c.Name != "object|freq" {
			t.Errorf("no call of %s has succeeded: it needs a template", c.Name)
		}
	}
}

func (r *rightsCheck) newUsers() (users []*modelUser) {
	rules := make(map[string][]string)
	for i := range usersPerSeed {
		u := randomUser(r.Rand, fmt.Sprint("user", i))
		for mark, key := range r.world.keys {
			if u.hasRight(mayRead, key) {
				u.readableMarks.add(mark)
			}
		}
		users = append(users, u)
		rules[u.name] = u.rules()
	}
	setUsers(r.T, r.interpreter, rules)
	return append(users, &modelUser{name: "deleted"})
}

// round runs a few programs on one space. A twin space runs the same programs without a user, for as long as both
// spaces have the same contents.
func (r *rightsCheck) round(users []*modelUser) {
	checker := &rightsChecker{recordingSource: &recordingSource{world: r.world}, copiedMarks: make(map[string]marks)}
	seed := r.Uint64()
	env, twin := envOf(checker, worldTime, seed), envOf(&recordingSource{world: r.world}, worldTime, seed)
	var history []*Program
	var program []Command
	for range 1 + r.IntN(4) {
		// Sometimes repeat the program as another user, who then finds the keys loaded and the replies to ONCE
		// commands (receipts) stored.
		isRepeat := program != nil && r.oneIn(5)
		if !isRepeat {
			program = r.program()
		}
		u := pick(r.Rand, users...)
		checker.loadedNames = checker.loadedNames[:0]
		checker.hasListed = false
		p := runAs(r.T, r.interpreter, env, u.name, program...)
		history = append(history, p)
		isAllowed := r.count(p)
		violation := checker.violation(u, p)
		if violation == "" {
			violation = r.checkPermissionOutcome(u, p, isAllowed)
		}
		hasOnce := slices.ContainsFunc(program, func(c Command) bool { return c.Once != nil })
		listsTooMuch := checker.hasListed && !(&requirements{names: []string{everyName}, databases: r.needs.databases, right: mayRead, isUnpredictable: r.needs.isUnpredictable}).areMetBy(u)
		if !isAllowed || listsTooMuch {
			twin = nil
		}
		if violation == "" && twin != nil {
			r.compared++
			if q := runAs(r.T, r.interpreter, twin, "", program...); !sameOutcome(p, q) {
				violation = "it ends differently without a user:" + programText(q)
			}
		}
		// The spaces now differ, because receipts depend on the user.
		if hasOnce {
			twin = nil
		}
		if violation != "" {
			r.fail(u, history, violation)
		}
	}
}

// uncheckedRound runs a program without the checks of its commands, as if every command had undeclared keys. The guard,
// which checks each access of a key in the keyspace.Space, must then enforce the user's rights alone.
func (r *rightsCheck) uncheckedRound(users []*modelUser) {
	checker := &rightsChecker{recordingSource: &recordingSource{world: r.world}, copiedMarks: make(map[string]marks)}
	env, u, program := envOf(checker, worldTime, r.Uint64()), pick(r.Rand, users...), r.program()
	for i := range program {
		program[i].Once = nil // Receipts are read without the guard.
	}
	env.Space.Guard(&access.Checker{User: r.interpreter.Users.Table().UserOrNobody(u.name)})
	p := runAs(r.T, r.interpreter, env, "", program...)
	r.count(p)
	if slices.Contains(r.needs.commandNames, "flushdb") || slices.Contains(r.needs.commandNames, "flushall") {
		// These commands check which keys exist before they delete them.
		checker.loadedNames = nil
	}
	if violation := checker.violation(u, p); violation != "" {
		r.fail(u, []*Program{p}, "with only the guard, "+violation)
	}
}

func (r *rightsCheck) fail(u *modelUser, history []*Program, violation string) {
	for _, p := range history {
		r.Log("program:", programText(p))
	}
	r.Fatalf("the last program is wrong: %s\n%s has the rules %q\nreplay: go test ./shardkv/internal/batches -run RandomPrograms -first %d -programs 1",
		violation, u.name, u.rules(), r.seed)
}

// count adds a program to the statistics. It reports whether the program ran without being refused for lack of a right.
func (r *rightsCheck) count(p *Program) (isAllowed bool) {
	r.programs++
	loggedBefore := r.loggedRefusals
	r.loggedRefusals = 0
	for _, n := range r.interpreter.Users.Log.Counts() {
		r.loggedRefusals += n
	}
	switch {
	case isRefusal([]byte(p.Answer.Message)):
		r.guarded++
		return false
	case r.loggedRefusals == loggedBefore:
		// No refusal was logged. A reply may still quote a refusal that an earlier script stored.
	case slices.ContainsFunc(p.Answer.Results, func(r machine.Result) bool { return isRefusal(r.Value) }):
		r.refused++
		return false
	}
	r.allowed++
	if slices.ContainsFunc(p.changes, func(c keyspace.Change) bool { return c.Kind == keyspace.KindPage }) {
		r.pages++
	}
	for i, result := range p.Answer.Results {
		if c := catalog.FindAtLeader(p.Commands[i].Args); !r.succeeded[c] && !isError(result) {
			r.succeeded[c] = true
		}
	}
	return true
}

func isError(r machine.Result) bool {
	decoded, err := reply.Decode(r.Value)
	return err != nil || decoded.IsError()
}

// checkPermissionOutcome explains why a program should have been allowed or refused. It returns "" if the program ended
// as expected.
func (r *rightsCheck) checkPermissionOutcome(u *modelUser, p *Program, isAllowed bool) string {
	switch {
	case strings.HasPrefix(p.Answer.Message, "the command failed"):
		return "it has panicked"
	case !isAllowed && r.needs.areMetBy(u):
		return "it is refused, although the user has all rights that it needs"
	case isRefusal([]byte(p.Answer.Message)):
		return "the guard has refused a key that a command was allowed to name"
	}
	for i, result := range p.Answer.Results {
		if string(p.Commands[i].Args[0]) == u.bannedCommand && !isError(result) {
			return "it has run " + u.bannedCommand
		}
	}
	return ""
}

func sameOutcome(p, q *Program) bool {
	return reflect.DeepEqual(p.Answer, q.Answer) && slices.EqualFunc(p.changes, q.changes, func(a, b keyspace.Change) bool {
		return bytes.Equal(a.Key, b.Key) && a.Deleted == b.Deleted && a.Expires == b.Expires && a.Kind == b.Kind &&
			(a.Kind == keyspace.KindReceipt || bytes.Equal(a.Body, b.Body))
	})
}

// TestAReceiptNeedsTheRightsOfItsCommand checks that a stored reply is returned only to the same user, and only while
// that user may still run the command.
func TestAReceiptNeedsTheRightsOfItsCommand(t *testing.T) {
	interpreter := NewInterpreter(nil, slog.New(slog.DiscardHandler))
	env := envOf(keyspace.EmptySource{}, worldTime, 0)
	runAs(t, interpreter, env, "", Command{Args: argsOf("set", "k", "secret")})
	c := Command{Args: argsOf("getdel", "k")}
	c.Once = onceOf(&c)
	for _, step := range []struct{ user, keys, want string }{
		{"first", "~k", "secret"},
		{"first", "~k", "secret"},
		{"second", "~k", "used for another command"},
		{"first", "%W~k", "NOPERM"},
	} {
		setUsers(t, interpreter, map[string][]string{step.user: {"on", "+@all", step.keys}})
		if p := runAs(t, interpreter, env, step.user, c); !bytes.Contains(p.Answer.Results[0].Value, []byte(step.want)) {
			t.Fatalf("with %s, want %q: %s", step.keys, step.want, programText(p))
		}
	}
}

// TestSortMayWriteToItsLastDestination checks that SORT can write to its last STORE destination. The first destination is
// named "limit", which the key specification mistakes for the LIMIT option.
func TestSortMayWriteToItsLastDestination(t *testing.T) {
	interpreter := NewInterpreter(nil, slog.New(slog.DiscardHandler))
	setUsers(t, interpreter, map[string][]string{"app": {"on", "+@all", "~list", "%W~*"}})
	p := runAs(t, interpreter, envOf(keyspace.EmptySource{}, worldTime, 0), "app", Command{Args: argsOf("sort", "list", "store", "limit", "store", "to")})
	if p.IsRefused() || isError(p.Answer.Results[0]) {
		t.Errorf("SORT was refused or failed: %s", programText(p))
	}
}

// TestRightsEndWithTheirCommand checks that a user's rights do not apply to the next program on the same space, which
// may have no user.
func TestRightsEndWithTheirCommand(t *testing.T) {
	interpreter := NewInterpreter(nil, slog.New(slog.DiscardHandler))
	env := envOf(keyspace.EmptySource{}, worldTime, 0)
	set := Command{Args: argsOf("set", "k", "v")}
	if p := runAs(t, interpreter, env, "nobody", set); len(p.changes) != 0 {
		t.Errorf("a user that does not exist has written: %s", programText(p))
	}
	if p := runAs(t, interpreter, env, "", set); len(p.changes) != 1 {
		t.Errorf("a program without a user has not written: %s", programText(p))
	}
}

// TestOnlyANamedKeyOpensWithoutTheRightToRead checks that a write-only user can open only the keys that its command
// names. No command opens other keys today.
func TestOnlyANamedKeyOpensWithoutTheRightToRead(t *testing.T) {
	interpreter := NewInterpreter(nil, slog.New(slog.DiscardHandler))
	setUsers(t, interpreter, map[string][]string{"app": {"on", "+@all", "db=0", "%W~*"}})
	rights := &access.Checker{User: interpreter.Users.Table().User("app")}
	for _, names := range [][2]string{{"a", "b"}, {"b", "a"}} {
		namedKey, otherKey := []byte(names[0]), []byte(names[1])
		if errorText := rights.Begin(0, argsOf("lpush", names[0], "v")); errorText != "" || rights.Open(namedKey) != nil {
			t.Fatalf("LPUSH cannot open %s: %s", namedKey, errorText)
		}
		if rights.Open(otherKey) == nil || rights.Open(keyname.InDatabase(1, namedKey)) == nil {
			t.Errorf("LPUSH %s can open another key", namedKey)
		}
	}
}

// TestAUserCannotSweep checks that no user can run the sweep command, which only leaders issue.
func TestAUserCannotSweep(t *testing.T) {
	interpreter := NewInterpreter(nil, slog.New(slog.DiscardHandler))
	setUsers(t, interpreter, map[string][]string{"app": {"on", "+@all", "~k"}})
	p := runAs(t, interpreter, envOf(keyspace.EmptySource{}, worldTime, 0), "app", Command{Args: argsOf(catalog.Sweep, "k")})
	if p.IsRefused() || !isRefusal(p.Answer.Results[0].Value) {
		t.Errorf("the sweep command did not get a permission error: %s", programText(p))
	}
}

// TestAScriptCanAskForItsRights covers redis.acl_check_cmd.
func TestAScriptCanAskForItsRights(t *testing.T) {
	interpreter := NewInterpreter(nil, slog.New(slog.DiscardHandler))
	setUsers(t, interpreter, map[string][]string{"app": {"on", "+@all", "%R~k"}})
	const source = `return tostring(redis.acl_check_cmd('get', 'k')) .. ' ' .. tostring(redis.acl_check_cmd('del', 'k'))`
	p := runAs(t, interpreter, envOf(keyspace.EmptySource{}, worldTime, 0), "app", Command{Args: argsOf("eval", source, "0")})
	if !bytes.Contains(p.Answer.Results[0].Value, []byte("true false")) {
		t.Errorf("want the script to report that it may read k but not delete it: %s", programText(p))
	}
}
