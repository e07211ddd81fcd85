package commands

import (
	"fmt"
	"math/rand/v2"

	"github.com/flotilla-kv/flotilla/internal/base/stopwatch"
	"github.com/flotilla-kv/flotilla/internal/keys/catalog"
	"github.com/flotilla-kv/flotilla/internal/keys/keyspace"
	"github.com/flotilla-kv/flotilla/internal/keys/reply"
	"github.com/flotilla-kv/flotilla/internal/keys/syntax"
)

// Env is the environment in which commands run.
type Env struct {
	Space  *keyspace.Space
	Random *rand.Rand
	// Level is the feature level of the group that stores the changes.
	Level uint32
	// Time returns the result of TIME in unix microseconds. If it is nil, TIME uses Space.Now.
	Time func() int64
	// ReplyUnused is true if the reply of the next command is ignored unless it is an error.
	ReplyUnused bool
	// Rights is nil if all commands are allowed.
	Rights Rights
	// LeadsSince is when the group's current leader first ran a command, transaction or script that writes, in unix ms.
	LeadsSince int64
	// Replays is true if an import is replaying commands that have already succeeded on a Redis master. The time of
	// Space is then behind the master's clock.
	Replays bool
	// flushed has a bit for each database that FLUSHDB has emptied, and flushedAll is set by FLUSHALL; see TakeFlushes.
	flushed    uint64
	flushedAll bool
	// watch times the running program. Commands do not use it.
	watch stopwatch.Watch
}

// Rights decides which commands the user of a connection may run.
type Rights interface {
	// Begin is called before a command runs. It returns the error reply, or "" if the command is allowed.
	Begin(db int, args [][]byte) (fault string)
	// Allows reports whether Begin would allow a command, without recording anything.
	Allows(db int, args [][]byte) bool
}

// Errors that many commands share.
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
	entry *catalog.Entry
	args  [][]byte
	reply reply.Reply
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

// fail sets the reply to an error. Later errors and replies are ignored. Keys that the command opens from now on belong
// to an empty throwaway space, so changing them has no effect.
func (c *Call) fail(text string) {
	if !c.failed() {
		c.reply = reply.Error(text)
		c.Env = &Env{Space: keyspace.New(keyspace.EmptySource{}, c.Space.Now()), Random: c.Random}
	}
}

// failIf fails the call if fault is not empty.
func (c *Call) failIf(fault string) {
	if fault != "" {
		c.fail(fault)
	}
}

func (c *Call) failed() bool { return c.reply.IsError() }

// argIs reports whether argument i equals word, ignoring case. word must be in lower case.
func (c *Call) argIs(i int, word string) bool {
	return i < len(c.args) && syntax.IsWord(c.args[i], word)
}

// intArg parses argument i. If it is not an integer, the call fails.
func (c *Call) intArg(i int) int64 { return c.parseInt(c.args[i], errNotInteger) }

// parseInt parses an integer. If b is invalid, it fails the call with errorReply and returns 0.
func (c *Call) parseInt(b []byte, errorReply string) int64 {
	n, ok := syntax.ParseInt(b)
	if !ok {
		c.fail(errorReply)
		return 0
	}
	return n
}

// intArgInRange parses argument i as an integer from low to high.
func (c *Call) intArgInRange(i int, low, high int64) int64 {
	n := c.intArg(i)
	if n < low || n > high {
		c.fail(fmt.Sprintf("ERR value is out of range, value must between %d and %d", low, high))
		return 0
	}
	return n
}

// key returns the key that argument i names.
func (c *Call) key(i int) *keyspace.Key { return c.Space.Key(c.args[i]) }

// keyOfKind returns the key that argument i names. If the key holds another kind of value, the call fails with
// WRONGTYPE.
func (c *Call) keyOfKind(i int, kind keyspace.Kind) *keyspace.Key {
	if k := c.key(i); k.Is(kind) {
		return k
	}
	c.fail(errWrongType)
	return c.key(i)
}

// The following methods return the collection that argument i names, or an empty one if the key is absent.
func (c *Call) hash(i int) *keyspace.Hash     { return c.keyOfKind(i, keyspace.KindHash).Hash() }
func (c *Call) set(i int) *keyspace.Set       { return c.keyOfKind(i, keyspace.KindSet).Set() }
func (c *Call) list(i int) *keyspace.List     { return c.keyOfKind(i, keyspace.KindList).List() }
func (c *Call) zset(i int) *keyspace.ZSet     { return c.keyOfKind(i, keyspace.KindZSet).ZSet() }
func (c *Call) stream(i int) *keyspace.Stream { return c.keyOfKind(i, keyspace.KindStream).Stream() }

// quickElementsMax is how many elements a command may list while other commands wait for it.
const quickElementsMax = 2048

// mustRunAlone reports whether a command that is about to list n elements must return at once, because it would delay
// other requests that wait for it. In that case it fails the call, and the program is later retried on its own; see
// Space.Confine.
func (c *Call) mustRunAlone(n int) bool {
	if n <= quickElementsMax {
		return false
	}
	c.Space.TakesLong()
	if c.Space.BreaksConfinement() {
		c.fail("ERR " + c.Space.Denied().Error())
	}
	return c.failed()
}

// initialCap returns the capacity to preallocate for n elements. It is capped, because a command on a huge collection
// may be stopped long before it has read them all.
func initialCap(n int) int { return min(n, 64<<10) }

// StopwatchOf returns the watch that times the running program. It is not a method, because Env is public.
func StopwatchOf(env *Env) *stopwatch.Watch { return &env.watch }
