package commands

import (
	"slices"
	"strconv"
	"strings"

	"github.com/flotilla-kv/flotilla/internal/keys/glob"
	"github.com/flotilla-kv/flotilla/internal/keys/keyspace"
	"github.com/flotilla-kv/flotilla/internal/keys/reply"
)

// allKeysFamily returns the commands that work on all keys, for use in scripts and transactions. Direct calls use the
// implementations in package resp, which visit one shard at a time and have no size limit.
func allKeysFamily() family {
	return family{
		"keys":      runKeys,
		"scan":      runScan,
		"randomkey": runRandomKey,
		"dbsize":    func(c *Call) { c.answerInt(len(c.Space.Keys(nil, keyspace.MatchAll))) },
		"flushdb":   runFlush,
		"flushall":  runFlush,
	}
}

// matchingKeys returns the keys that match a pattern. A nil pattern matches all keys.
func (c *Call) matchingKeys(pattern []byte) []*keyspace.Key {
	return c.Space.Keys(glob.Prefix(pattern), matcher(pattern))
}

func matcher(pattern []byte) func(name []byte) bool {
	return func(name []byte) bool { return pattern == nil || glob.Match(pattern, name) }
}

func replyNames(keys []*keyspace.Key) reply.Reply {
	names := make([][]byte, len(keys))
	for i, k := range keys {
		names[i] = k.Name()
	}
	return reply.Bulks(names)
}

func runKeys(c *Call) { c.answer(replyNames(c.matchingKeys(c.arg(1)))) }

// runScan returns all keys in one reply, unless they are too many; see keyspace.Pager.
func runScan(c *Call) {
	cursor := c.cursorArg(1)
	kind := ""
	for i := 2; i+1 < len(c.args); i += 2 {
		if c.argIs(i, "type") {
			kind = strings.ToLower(string(c.arg(i + 1)))
			c.args = slices.Delete(slices.Clone(c.args), i, i+2)
			break
		}
	}
	count, pattern := c.scanOptions(2)
	keys, next := keyspace.ScanKeys(c.Space, glob.Prefix(pattern), cursor, count, matcher(pattern))
	if kind != "" {
		keys = slices.DeleteFunc(keys, func(k *keyspace.Key) bool { return k.Kind().String() != kind })
	}
	c.answer(reply.Array(reply.Text(strconv.FormatUint(next, 10)), replyNames(keys)))
}

func runRandomKey(c *Call) {
	keys := c.matchingKeys(nil)
	if len(keys) == 0 {
		c.answer(reply.Null())
		return
	}
	c.answer(reply.Bulk(keys[c.Random.IntN(len(keys))].Name()))
}

func runFlush(c *Call) {
	hasUnknownMode := len(c.args) == 2 && !c.argIs(1, "async") && !c.argIs(1, "sync")
	if len(c.args) > 2 || hasUnknownMode {
		c.fail(errSyntax)
		return
	}
	c.Space.Flush(c.entry.Name == "flushall")
	if c.entry.Name == "flushall" {
		c.flushedAll = true
	} else {
		c.flushed |= 1 << c.Space.Database()
	}
	c.answer(reply.OK())
}

// TakeFlushes returns the flushes since its last call: a bit for each database of a FLUSHDB, and whether there was a
// FLUSHALL.
func TakeFlushes(env *Env) (databases uint64, all bool) {
	databases, all = env.flushed, env.flushedAll
	env.flushed, env.flushedAll = 0, false
	return databases, all
}
