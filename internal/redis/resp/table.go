package resp

import (
	"bytes"
	"slices"
	"strings"
	"sync"

	"github.com/flotilla-kv/flotilla/internal/keys/catalog"
	"github.com/flotilla-kv/flotilla/internal/keys/keyspace"
	"github.com/flotilla-kv/flotilla/internal/keys/reply"
	"github.com/flotilla-kv/flotilla/internal/redis/commands"
	"github.com/flotilla-kv/flotilla/internal/redis/pubsub"
)

// newCommandTable returns the table of all commands.
func newCommandTable() *commandTable {
	t := &commandTable{byName: make(map[string]*command)}
	for _, c := range slices.Concat(keyCommands(), keyspaceCommands(), transactionCommands(), connectionCommands(), pubsubCommands(), serverCommands()) {
		t.add(c)
	}
	t.add(onceCommand(t))
	t.forEach(func(c *command) { c.calls = new(callCounts) })
	return t
}

// forFinder returns the command table for the finder port. It shares the common rows with t.
func (t *commandTable) forFinder() *commandTable {
	f := &commandTable{byName: make(map[string]*command)}
	for _, c := range append(clusterCommands(), sentinelCommand()) {
		f.add(c)
	}
	f.forEach(func(c *command) { c.calls = new(callCounts) })
	for _, c := range t.all {
		if f.byName[c.Name] == nil {
			f.add(c)
		}
	}
	return f
}

// keyCommands returns the commands that a leader can run. Most are sent to it unchanged; see directCommands and
// constantCommand for the others.
func keyCommands() []*command {
	direct := directCommands()
	var rows []*command
	for _, c := range catalog.All() {
		if !c.AtLeader || strings.Contains(c.Name, "|") {
			continue
		}
		row := leaderCommand(c)
		if directRow, ok := direct[c.Name]; ok {
			row.run = directRow.run
			row.mode = directRow.mode
		}
		rows = append(rows, row)
	}
	return rows
}

func leaderCommand(c *catalog.Entry) *command {
	if c.Runs && (c.Name == "pfselftest" || strings.HasSuffix(c.Name, "|help")) {
		return constantCommand(c)
	}
	row := &command{Entry: c, entry: c, mode: atLeaderInMulti}
	switch {
	case c.Blocks != nil:
		row.run = runBlocking
	case c.Runs:
		row.run = runAtLeader
	}
	for _, sub := range c.Subs {
		if sub.AtLeader {
			row.subcommands = append(row.subcommands, leaderCommand(sub))
		}
	}
	return row
}

// constantCommand returns the row for a command of package commands that has no arguments and uses no data. The node
// computes its reply once. At a leader it would count as a write.
func constantCommand(c *catalog.Entry) *command {
	result := sync.OnceValue(func() reply.Reply {
		env := &commands.Env{Space: keyspace.New(nil /* source */, 0 /* now */)}
		return commands.Run(env, bytes.Split([]byte(c.Name), []byte("|")))
	})
	return newCommand(c.Name, c.Summary, 0, func(j *job) { j.reply(result()) })
}

// directCommands returns the commands that have handlers of their own: scripts, PUBLISH and SPUBLISH, and the commands
// that are translated to KV operations (see kv.proto). An operation costs less than a command that runs at the leader.
func directCommands() map[string]command {
	ttl := func(s shape) command {
		return command{run: func(j *job) { j.readExpiry(j.key(1), s) }}
	}
	return map[string]command{
		"get":    {run: runGet},
		"set":    {run: runSet},
		"getset": {run: runGetSet},
		"getdel": {run: runGetDel},
		"getex":  {run: runGetEx, mode: atLeaderInMulti},
		"mget":   {run: runMGet},
		"mset":   {run: runMSet},
		"msetnx": {run: runMSetNX, mode: atLeaderInMulti},
		"setnx":  {run: runSetNX},
		"setex":  {run: runSetEx},
		"psetex": {run: runSetEx},
		"append": {run: runAppend},
		"incr":   {run: runIncr},
		"decr":   {run: runDecr},
		"incrby": {run: runIncrBy},
		"decrby": {run: runDecrBy},

		"eval":       {run: runEval, mode: atLeaderInMulti},
		"eval_ro":    {run: runEval, mode: atLeaderInMulti},
		"evalsha":    {run: runEval, mode: atLeaderInMulti},
		"evalsha_ro": {run: runEval, mode: atLeaderInMulti},

		"hscan": {run: runCollectionScan, mode: atLeaderInMulti},
		"sscan": {run: runCollectionScan, mode: atLeaderInMulti},
		"zscan": {run: runCollectionScan, mode: atLeaderInMulti},

		"del":    {run: runDel},
		"unlink": {run: runDel},
		"exists": {run: runExists},
		"touch":  {run: runExists},

		"expire":    {run: runExpire},
		"pexpire":   {run: runExpire},
		"expireat":  {run: runExpire},
		"pexpireat": {run: runExpire},
		"persist":   {run: runPersist},

		"publish":  {run: publish(pubsub.Channels), mode: atLeaderInMulti},
		"spublish": {run: publish(pubsub.ShardChannels), mode: atLeaderInMulti},

		"ttl":         ttl(shapeTTL),
		"pttl":        ttl(shapePTTL),
		"expiretime":  ttl(shapeExpireAt),
		"pexpiretime": ttl(shapePExpireAt),
	}
}
