package script

import (
	"strconv"
	"strings"

	lua "github.com/yuin/gopher-lua"

	"github.com/flotilla-kv/flotilla/internal/keys/catalog"
	"github.com/flotilla-kv/flotilla/internal/keys/reply"
	"github.com/flotilla-kv/flotilla/internal/redis/commands"
)

// redisLibrary is the global table "redis". It raises its own errors as tables, like the errors of commands.
var redisLibrary = library{
	"call": redisCall, "pcall": redisPCall, "error_reply": redisErrorReply, "status_reply": redisStatusReply,
	"sha1hex": redisSHA1Hex, "log": redisLog, "setresp": redisSetResp, "set_repl": redisSetRepl,
	"acl_check_cmd": redisACLCheck,

	"replicate_commands": func(c call) int {
		c.Push(lua.LTrue)
		return 1
	},
	"breakpoint": func(c call) int {
		c.Push(lua.LFalse)
		return 1
	},
	"debug": func(c call) int { return 0 },
}

func (in *interpreter) openRedis() {
	t := in.open("redis", redisLibrary)
	t.RawSetString("REDIS_VERSION", lua.LString("7.0.15"))
	for name, n := range map[string]int{
		"REDIS_VERSION_NUM": 0x7000f,
		"LOG_DEBUG":         0, "LOG_VERBOSE": 1, "LOG_NOTICE": 2, "LOG_WARNING": 3,
		"REPL_NONE": 0, "REPL_AOF": 1, "REPL_SLAVE": 2, "REPL_REPLICA": 2, "REPL_ALL": 3,
	} {
		t.RawSetString(name, lua.LNumber(n))
	}
}

func redisCall(c call) int {
	v, failed := c.run()
	if failed {
		c.Error(v, 0)
	}
	return c.results(v)
}

func redisPCall(c call) int {
	v, _ := c.run()
	return c.results(v)
}

// run runs a command. If that fails, the value is an error table.
func (c call) run() (v lua.LValue, failed bool) {
	args, fault := c.commandArgs()
	if fault != "" {
		return c.errorTable("ERR " + fault), true
	}
	command := catalog.Find(args)
	if fault := c.checkAllowed(command, args); fault != "" {
		return c.errorTable("ERR " + fault), true
	}
	if c.in.caller.IsTrial && countsAsWrite(command) {
		c.in.stop(c.LState, errTrialEnded)
	}
	var r reply.Reply
	if command.AtLeader {
		c.in.env.ReplyUnused = frameOf(c.LState).NRet == 0
		r = commands.Run(c.in.env, args)
	} else {
		r = c.ask(command, args)
	}
	c.in.countCall()
	if c.in.shouldAbandon() {
		c.in.stop(c.LState, errAbandoned)
	}
	if r.IsError() {
		return c.errorTable(r.Text), true
	}
	c.chargeBytes(2 * r.Bytes())
	return c.toLua(&r), false
}

// ask runs a command about the server; see questions.go.
func (c call) ask(command *catalog.Entry, args [][]byte) reply.Reply {
	env := c.in.env
	if env.Rights != nil {
		if fault := env.Rights.Begin(env.Space.Database(), args); fault != "" {
			return reply.Error(fault)
		}
	}
	r, mayGoOn := c.in.caller.Questions.ask(command, args)
	if !mayGoOn {
		c.in.stop(c.LState, errAbandoned)
	}
	return r
}

func (c call) commandArgs() (args [][]byte, fault string) {
	n := c.GetTop()
	if n == 0 {
		return nil, "Please specify at least one argument for this redis lib call"
	}
	args = make([][]byte, n)
	for i := range args {
		switch v := c.Get(i + 1).(type) {
		case lua.LString:
			c.chargeBytes(len(v))
			args[i] = []byte(v)
		case lua.LNumber:
			args[i] = appendG(nil, float64(v), 17)
		default:
			return nil, "Lua redis lib command arguments must be strings or integers"
		}
	}
	return args, ""
}

// checkAllowed returns the reason why a script must not call a command with these arguments, or "" if it may.
func (c call) checkAllowed(command *catalog.Entry, args [][]byte) (fault string) {
	switch {
	case command == nil:
		return "Unknown Redis command called from script"
	case !command.Takes(len(args)):
		return "Wrong number of args calling Redis command from script"
	case command.Has("noscript"), !command.AtLeader && command.Has("write"):
		return errNotAllowed
	case c.in.options.ReadOnly && (countsAsWrite(command)):
		return "Write commands are not allowed from read-only scripts."
	}
	return commands.CheckNoBlockOption(args)
}

// countsAsWrite reports whether a command is forbidden in read-only scripts. This includes PUBLISH, although it changes
// no key.
func countsAsWrite(c *catalog.Entry) bool {
	return c.Has("write") || c.Name == "publish" || c.Name == "spublish"
}

// errorTable returns the table {err = text}, which represents an error in Lua. If text is a single word, it adds the
// code ERR.
func (c call) errorTable(text string) *lua.LTable {
	if !strings.Contains(text, " ") {
		text = "ERR " + text
	}
	t := c.CreateTable(0, 1)
	t.RawSetString("err", lua.LString(strings.Trim(text, "\r\n")))
	return t
}

// failRedis raises an error of the redis library.
func (c call) failRedis(text string) { c.Error(c.errorTable("ERR "+text), 0) }

const errReplyArgs = "ERR wrong number or type of arguments"

func redisErrorReply(c call) int {
	s, ok := c.Get(1).(lua.LString)
	if !ok || c.GetTop() != 1 {
		return c.results(c.errorTable(errReplyArgs))
	}
	return c.results(c.errorTable(strings.TrimPrefix(string(s), "-")))
}

func redisStatusReply(c call) int {
	s, ok := c.Get(1).(lua.LString)
	if !ok || c.GetTop() != 1 {
		return c.results(c.errorTable(errReplyArgs))
	}
	t := c.CreateTable(0, 1)
	t.RawSetString("ok", s)
	return c.results(t)
}

func redisSHA1Hex(c call) int {
	if c.GetTop() != 1 {
		c.failRedis("wrong number of arguments")
	}
	s := ""
	if isText(c.Get(1)) {
		s = c.text(1)
	}
	c.chargeSteps(len(s) / 8)
	return c.resultString(SHA1([]byte(s)))
}

func redisLog(c call) int {
	if c.GetTop() < 2 {
		c.failRedis("redis.log() requires two arguments or more.")
	}
	level, ok := c.in.toNumber(c.Get(1))
	if !ok {
		c.failRedis("First argument must be a number (log level).")
	}
	if level < 0 || level >= 4 {
		c.failRedis("Invalid debug level.")
	}
	if c.in.options.Log == nil {
		return 0
	}
	var words []string
	bytes := 0
	for i := 2; i <= c.GetTop() && bytes < logBytesMax; i++ {
		if isText(c.Get(i)) {
			s := c.text(i)
			s = s[:min(len(s), logBytesMax-bytes)]
			words = append(words, s)
			bytes += len(s) + 1
		}
	}
	c.chargeSteps(1000)
	c.in.options.Log(int(level), strings.Join(words, " "))
	return 0
}

// logBytesMax is the length to which log messages are truncated, as in Redis.
const logBytesMax = 1024

func redisSetResp(c call) int {
	if c.GetTop() != 1 {
		c.failRedis("redis.setresp() requires one argument.")
	}
	version, _ := c.in.toNumber(c.Get(1))
	if int(version) != 2 && int(version) != 3 {
		c.failRedis("RESP version must be 2 or 3.")
	}
	c.in.resp3 = int(version) == 3
	return 0
}

func redisSetRepl(c call) int {
	if c.GetTop() != 1 {
		c.failRedis("redis.set_repl() requires two arguments.")
	}
	if n, _ := c.in.toNumber(c.Get(1)); toInt(float64(n))&^3 != 0 {
		c.failRedis("Invalid replication flags. Use REPL_AOF, REPL_REPLICA, REPL_ALL or REPL_NONE.")
	}
	return 0
}

func redisACLCheck(c call) int {
	args, fault := c.commandArgs()
	if fault != "" {
		c.failRedis(fault)
	}
	if catalog.Find(args) == nil {
		c.failRedis("Invalid command passed to redis.acl_check_cmd()")
	}
	env := c.in.env
	return c.results(lua.LBool(env.Rights == nil || env.Rights.Allows(env.Space.Database(), args)))
}

// toLua converts a reply to a Lua value, following the RESP version that the script has selected.
func (c call) toLua(r *reply.Reply) lua.LValue {
	resp3 := c.in.resp3
	switch r.Kind {
	case reply.KindStatus:
		return c.taggedTable("ok", lua.LString(r.Text))
	case reply.KindError:
		return c.errorTable(r.Text)
	case reply.KindInt:
		return lua.LNumber(r.N)
	case reply.KindBulk:
		return lua.LString(r.Data)
	case reply.KindText:
		return lua.LString(r.Text)
	case reply.KindVerbatim:
		if !resp3 {
			return lua.LString(r.Text)
		}
		t := c.taggedTable("string", lua.LString(r.Text))
		t.RawSetString("format", lua.LString("txt"))
		return c.taggedTable("verbatim_string", t)
	case reply.KindNull, reply.KindNullArray:
		return c.null()
	case reply.KindBulks, reply.KindBulkMap, reply.KindBulkSet:
		return c.bulksToLua(r)
	case reply.KindDouble:
		if !resp3 {
			return lua.LString(reply.AppendDouble(nil, r.Float))
		}
		return c.taggedTable("double", lua.LNumber(r.Float))
	case reply.KindDecimal:
		if !resp3 {
			return lua.LString(r.Text)
		}
		// Parsing cannot fail, because a command has formatted the number.
		f, _ := strconv.ParseFloat(r.Text, 64)
		return c.taggedTable("double", lua.LNumber(f))
	case reply.KindBool:
		if !resp3 {
			return lua.LNumber(r.N)
		}
		return lua.LBool(r.N != 0)
	case reply.KindBigNumber:
		if !resp3 {
			return lua.LString(r.Text)
		}
		return c.taggedTable("big_number", lua.LString(r.Text))
	}
	return c.aggregateToLua(r)
}

func (c call) bulksToLua(r *reply.Reply) lua.LValue {
	if c.in.resp3 && r.Kind == reply.KindBulkMap {
		t := c.NewTable()
		for i := 0; i+1 < len(r.List); i += 2 {
			t.RawSetString(string(r.List[i]), lua.LString(r.List[i+1]))
		}
		return c.taggedTable("map", t)
	}
	if c.in.resp3 && r.Kind == reply.KindBulkSet {
		t := c.NewTable()
		for _, b := range r.List {
			t.RawSetString(string(b), lua.LTrue)
		}
		return c.taggedTable("set", t)
	}
	t := c.CreateTable(len(r.List), 0)
	for i, b := range r.List {
		if b == nil {
			t.RawSetInt(i+1, c.null())
		} else {
			t.RawSetInt(i+1, lua.LString(b))
		}
	}
	return c.listTable(t, len(r.List))
}

// null returns the Lua value of a null reply: false in RESP 2, and nil in RESP 3.
func (c call) null() lua.LValue {
	if c.in.resp3 {
		return lua.LNil
	}
	return lua.LFalse
}

// listTable returns t, or stops the script if length is too large for the array part of a table.
func (c call) listTable(t *lua.LTable, length int) lua.LValue {
	if length >= arrayMax {
		c.in.stop(c.LState, "not enough memory")
	}
	return t
}

func (c call) taggedTable(name string, v lua.LValue) *lua.LTable {
	t := c.CreateTable(0, 1)
	t.RawSetString(name, v)
	return t
}

func (c call) aggregateToLua(r *reply.Reply) lua.LValue {
	resp3 := c.in.resp3
	elems := r.Elements()
	if resp3 && (r.Kind == reply.KindMap || r.Kind == reply.KindPairMap) {
		t := c.NewTable()
		for i := 0; i+1 < len(elems); i += 2 {
			t.RawSet(c.toLua(&elems[i]), c.toLua(&elems[i+1]))
		}
		return c.taggedTable("map", t)
	}
	if resp3 && r.Kind == reply.KindSet {
		t := c.NewTable()
		for i := range elems {
			t.RawSet(c.toLua(&elems[i]), lua.LTrue)
		}
		return c.taggedTable("set", t)
	}
	t := c.CreateTable(len(elems), 0)
	if r.Kind == reply.KindPairMap || (resp3 && r.Kind == reply.KindPairs) {
		for i := 0; i+1 < len(elems); i += 2 {
			pair := c.CreateTable(2, 0)
			pair.RawSetInt(1, c.toLua(&elems[i]))
			pair.RawSetInt(2, c.toLua(&elems[i+1]))
			t.RawSetInt(i/2+1, pair)
		}
		return c.listTable(t, len(elems))
	}
	for i := range elems {
		t.RawSetInt(i+1, c.toLua(&elems[i]))
	}
	return c.listTable(t, len(elems))
}
