package commands

import (
	"fmt"
	"math/rand/v2"

	"github.com/flotilla-kv/flotilla/internal/keys/catalog"
	"github.com/flotilla-kv/flotilla/internal/keys/keyspace"
	"github.com/flotilla-kv/flotilla/internal/keys/reply"
	"github.com/flotilla-kv/flotilla/internal/keys/syntax"
)

// Env is what commands work with.
type Env struct {
	Space  *keyspace.Space
	Random *rand.Rand
	Level  uint32       // feature level of the group that stores the changes
	Time   func() int64 // for TIME, in unix microseconds; nil: the time of the space
	// ReplyUnused says that nobody looks at the reply of the next command, unless it is an error.
	ReplyUnused bool
	Rights      Rights // nil: all commands may run
	LeadsSince  int64  // when the leader ran its first program that writes, in unix ms
	// Replays says that the commands come from the master of an import, where they have succeeded. The time of the
	// space is behind the master's.
	Replays bool
}

// Rights says which commands the user of a program may run.
type Rights interface {
	// Begin returns the error reply, "" if the command may run now.
	Begin(db int, args [][]byte) (fault string)
	// Allows only answers the question.
	Allows(db int, args [][]byte) bool
}

// Errors of many commands.
const (
	errSyntax      = syntax.ErrSyntax
	errNotInteger  = syntax.ErrNotInteger
	errNotFloat    = "ERR value is not a valid float"
	errWrongType   = "WRONGTYPE Operation against a key holding the wrong kind of value"
	errOverflow    = "ERR increment or decrement would overflow"
	errNoSuchKey   = catalog.ErrNoSuchKey
	errOutOfRange  = "ERR value is out of range"
	errNotPositive = "ERR value is out of range, must be positive"
)

// Call is one call of a command.
type Call struct {
	*Env
	command *catalog.Entry
	args    [][]byte
	reply   reply.Reply
}

func (c *Call) arg(i int) []byte  { return c.args[i] }
func (c *Call) answerInt(n int)   { c.answer(reply.Int(int64(n))) }
func (c *Call) answerBool(b bool) { c.answer(reply.Bool(b)) }

// answer sets the reply, unless the call has failed.
func (c *Call) answer(r reply.Reply) {
	if !c.failed() {
		c.reply = r
	}
}

// fail makes an error the reply. Errors and answers that follow do not count, and all keys that the command opens
// from now on are absent ones of a space that nobody else sees.
func (c *Call) fail(text string) {
	if !c.failed() {
		c.reply = reply.Error(text)
		c.Env = &Env{Space: keyspace.New(keyspace.Empty{}, c.Space.Now()), Random: c.Random}
	}
}

// failIf fails with the fault of a parser, if there is one.
func (c *Call) failIf(fault string) {
	if fault != "" {
		c.fail(fault)
	}
}

func (c *Call) failed() bool { return c.reply.IsError() }

// is reports whether argument i is a word, ignoring case. word must be in lower case.
func (c *Call) is(i int, word string) bool { return i < len(c.args) && syntax.IsWord(c.args[i], word) }

// int parses argument i. If it is not an integer, the call fails.
func (c *Call) int(i int) int64 { return c.toInt(c.args[i], errNotInteger) }

// toInt parses an integer. If it is none, the call fails with that error, and toInt returns 0.
func (c *Call) toInt(b []byte, err string) int64 {
	n, ok := syntax.ParseInt(b)
	if !ok {
		c.fail(err)
		return 0
	}
	return n
}

// intIn parses argument i as an integer from low to high.
func (c *Call) intIn(i int, low, high int64) int64 {
	n := c.int(i)
	if n < low || n > high {
		c.fail(fmt.Sprintf("ERR value is out of range, value must between %d and %d", low, high))
		return 0
	}
	return n
}

// key returns the key that argument i names.
func (c *Call) key(i int) *keyspace.Key { return c.Space.Key(c.args[i]) }

// typed returns the key that argument i names, which is absent or has a value of that kind. Otherwise the call fails
// with WRONGTYPE.
func (c *Call) typed(i int, kind keyspace.Kind) *keyspace.Key {
	if k := c.key(i); k.Is(kind) {
		return k
	}
	c.fail(errWrongType)
	return c.key(i)
}

// These return the collection that argument i names, an empty one if the key is absent.
func (c *Call) hash(i int) *keyspace.Hash     { return c.typed(i, keyspace.KindHash).Hash() }
func (c *Call) set(i int) *keyspace.Set       { return c.typed(i, keyspace.KindSet).Set() }
func (c *Call) list(i int) *keyspace.List     { return c.typed(i, keyspace.KindList).List() }
func (c *Call) zset(i int) *keyspace.ZSet     { return c.typed(i, keyspace.KindZSet).ZSet() }
func (c *Call) stream(i int) *keyspace.Stream { return c.typed(i, keyspace.KindStream).Stream() }

// quickElementsMax is how many elements a command may list while other commands wait for it.
const quickElementsMax = 2048

// mustRunApart reports whether a command that is about to list n elements should end at once. It then runs again.
func (c *Call) mustRunApart(n int) bool {
	if n <= quickElementsMax {
		return false
	}
	c.Space.TakesLong()
	if c.Space.BreaksConfinement() {
		c.fail("ERR " + c.Space.Denied().Error())
	}
	return c.failed()
}

// roomFor is for how many of n elements of a collection to make room at first. A command on a huge collection may be
// ended long before it has all.
func roomFor(n int) int { return min(n, 64<<10) }
