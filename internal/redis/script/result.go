package script

import (
	"strings"

	lua "github.com/yuin/gopher-lua"

	"github.com/flotilla-kv/flotilla/internal/keys/reply"
)

const (
	// replyDepthMax keeps the nesting of a reply within what package reply can decode.
	replyDepthMax = 60
	replyBytesMax = 32 << 20
)

const errLargeReply = "the reply of the script is too large"

// replyConverter converts what a script returns to a reply.
type replyConverter struct {
	in    *interpreter
	bytes int
	fault string
}

// toReply converts a script's return value to a reply. It fails if the value is too large or too deeply nested.
func (in *interpreter) toReply(v lua.LValue) (r reply.Reply, fault string) {
	c := replyConverter{in: in}
	r = c.convert(v, 0)
	return r, c.fault
}

func (c *replyConverter) convert(v lua.LValue, depth int) reply.Reply {
	switch v := v.(type) {
	case lua.LString:
		c.charge(len(v))
		return reply.Text(string(v))
	case lua.LNumber:
		return reply.Int(int64(toInt(float64(v))))
	case lua.LBool:
		switch {
		case c.in.resp3:
			return reply.Reply{Kind: reply.KindBool, N: reply.Bool(bool(v)).N}
		case bool(v):
			return reply.Int(1)
		}
		return reply.Null()
	case *lua.LTable:
		if depth == replyDepthMax {
			c.fault = "reached lua stack limit"
			return reply.Null()
		}
		c.charge(64)
		if r, ok := c.convertTagged(v, depth+1); ok {
			return r
		}
		return reply.Array(c.list(v, depth+1)...)
	}
	return reply.Null()
}

func (c *replyConverter) charge(bytes int) {
	c.bytes += bytes
	if c.bytes > c.in.replyMax() {
		c.fault = errLargeReply
		c.in.stopReason = errLargeReply
	}
}

func (c *replyConverter) list(t *lua.LTable, depth int) []reply.Reply {
	var list []reply.Reply
	for i := 1; c.fault == ""; i++ {
		v := t.RawGet(lua.LNumber(i))
		if v == lua.LNil {
			break
		}
		c.charge(64)
		list = append(list, c.convert(v, depth))
	}
	return list
}

// convertTagged converts tables that stand for other kinds of replies, such as {err="..."} and {map={...}}.
func (c *replyConverter) convertTagged(t *lua.LTable, depth int) (r reply.Reply, ok bool) {
	if len(keysOf(t)) == 0 {
		return r, false
	}
	if s, ok := t.RawGetString("err").(lua.LString); ok {
		c.charge(len(s))
		return reply.Error(string(s)), true
	}
	if s, ok := t.RawGetString("ok").(lua.LString); ok {
		c.charge(len(s))
		return reply.Status(string(s)), true
	}
	if n, ok := t.RawGetString("double").(lua.LNumber); ok {
		return reply.Double(float64(n)), true
	}
	if s, ok := t.RawGetString("big_number").(lua.LString); ok {
		c.charge(len(s))
		digits := strings.NewReplacer("\r", " ", "\n", " ").Replace(string(s))
		return reply.Reply{Kind: reply.KindBigNumber, Text: digits}, true
	}
	if v, ok := t.RawGetString("verbatim_string").(*lua.LTable); ok {
		_, hasFormat := v.RawGetString("format").(lua.LString)
		if s, ok := v.RawGetString("string").(lua.LString); ok && hasFormat {
			c.charge(len(s))
			return reply.Verbatim(string(s)), true
		}
	}
	if m, ok := t.RawGetString("map").(*lua.LTable); ok {
		return reply.Map(c.entries(m, depth, true /* withValues */)...), true
	}
	if s, ok := t.RawGetString("set").(*lua.LTable); ok {
		return reply.Set(c.entries(s, depth, false /* withValues */)...), true
	}
	return r, false
}

// entries converts the keys of a table. If withValues is true, each key is followed by its value.
func (c *replyConverter) entries(t *lua.LTable, depth int, withValues bool) []reply.Reply {
	var list []reply.Reply
	for key, value := nextEntry(t, lua.LNil); key != lua.LNil && c.fault == ""; key, value = nextEntry(t, key) {
		c.charge(64)
		list = append(list, c.convert(key, depth))
		if withValues {
			list = append(list, c.convert(value, depth))
		}
	}
	return list
}
