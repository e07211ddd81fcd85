package commands

import (
	"math"
	"time"

	"github.com/flotilla-kv/flotilla/internal/keys/reply"
)

// Wait returns the positions of the keys for which a client waits if this call replies null, and for how long,
// 0 for ever. Without keys it does not wait.
func (c *Command) Wait(args [][]byte) (keys []int, timeout time.Duration) {
	if c.Blocks == nil || !c.takes(len(args)) {
		return nil, 0
	}
	keys, timeout, fault := c.Blocks(args)
	if fault != "" {
		return nil, 0
	}
	return keys, timeout
}

// WaitsFor returns the type of the values for which a client waits, as TYPE names it, and which commands compete with
// this one: those with the same rivals, because only one of them gets an element. rivals is "" if the command takes
// nothing away.
func (c *Command) WaitsFor(args [][]byte) (kind, rivals string) {
	switch c.Group {
	case "sorted-set":
		return "zset", "zset"
	case "stream":
		if o, _ := parseRead(args); o.group != nil {
			return "stream", "group " + string(o.group)
		}
		return "stream", ""
	}
	return c.Group, c.Group
}

// Peek returns commands that only read, and whose replies tell FindsNothing what there is for clients that wait for a key.
func Peek(key []byte) [][][]byte {
	return [][][]byte{{[]byte("type"), key}, {[]byte("xinfo"), []byte("groups"), key}}
}

// FindsNothing reports whether a call that waits for only one key would find nothing, and so have no effect. If in
// doubt, it returns false. peeked are the replies to the commands of Peek.
func (c *Command) FindsNothing(args [][]byte, peeked []reply.Reply) bool {
	if c.Group != "stream" {
		return peeked[0].Text == "none"
	}
	o, _ := parseRead(args)
	if o.group == nil || string(args[len(args)-1]) != ">" {
		return false
	}
	for _, group := range peeked[1].Elems {
		if len(group.Elems) == 12 && string(group.Elems[1].Data) == string(o.group) {
			lag := &group.Elems[11] // null if it is not known
			return lag.Kind == reply.KindInt && lag.N == 0
		}
	}
	return false
}

// OnKey returns the arguments with which a command waits for only one of its keys, at one of the positions that Wait
// has returned.
func OnKey(args [][]byte, keys []int, at int) [][]byte {
	if len(keys) == 1 {
		return args
	}
	drop := make(map[int]bool)
	name := lower(args[0])
	for _, key := range keys {
		if key != at {
			drop[key] = true
			drop[key+len(keys)] = name == "xread" || name == "xreadgroup" // its ID
		}
	}
	var one [][]byte
	for i, arg := range args {
		switch {
		case drop[i]:
		case i == 2 && (name == "blmpop" || name == "bzmpop"):
			one = append(one, []byte("1"))
		default:
			one = append(one, arg)
		}
	}
	return one
}

// blocking gives a command its Blocks, and has it check the arguments before the command runs.
func blocking(c *Command, blocks func(args [][]byte) (keys []int, timeout time.Duration, fault string)) *Command {
	run := c.Run
	c.Blocks = blocks
	c.Run = func(call *Call) {
		if _, _, fault := blocks(call.args); fault != "" {
			call.fail(fault)
			return
		}
		run(call)
	}
	return c
}

// keysAndTimeout are the positions of keys in BLPOP and BZPOPMIN.
var keysAndTimeout = [3]int{1, -2, 1}

// keysThenTimeout is the Blocks of BLPOP and BZPOPMIN: key [key ...] timeout.
func keysThenTimeout(args [][]byte) (keys []int, timeout time.Duration, fault string) {
	last := len(args) - 1
	for i := 1; i < last; i++ {
		keys = append(keys, i)
	}
	timeout, fault = secondsTimeout(args[last])
	return keys, timeout, fault
}

// waitingMultiPop returns the Blocks of BLMPOP or BZMPOP: timeout, and what parseMultiPop parses.
func waitingMultiPop(first, last string) func(args [][]byte) (keys []int, timeout time.Duration, fault string) {
	return func(args [][]byte) (keys []int, timeout time.Duration, fault string) {
		p, fault := parseMultiPop(args, 2, first, last)
		if fault == "" {
			timeout, fault = secondsTimeout(args[1])
		}
		return p.keys, timeout, fault
	}
}

// Errors of timeouts.
const (
	errTimeoutFloat    = "ERR timeout is not a float or out of range"
	errTimeoutInteger  = "ERR timeout is not an integer or out of range"
	errTimeoutNegative = "ERR timeout is negative"
)

// secondsTimeout parses a timeout in seconds, as BLPOP has it. Otherwise it returns the error.
func secondsTimeout(arg []byte) (timeout time.Duration, fault string) {
	seconds, ok := ParseFloat(arg)
	if !ok {
		return 0, errTimeoutFloat
	}
	ms := math.Ceil(seconds * 1000)
	if ms < 0 || ms >= math.MaxInt64 { // Redis calls both negative
		return 0, errTimeoutNegative
	}
	return millis(int64(ms)), ""
}

// millisTimeout parses a timeout in milliseconds, as XREAD has it. Otherwise it returns the error.
func millisTimeout(arg []byte) (timeout time.Duration, fault string) {
	ms, ok := ParseInt(arg)
	switch {
	case !ok:
		return 0, errTimeoutInteger
	case ms < 0:
		return 0, errTimeoutNegative
	}
	return millis(ms), ""
}

// millis is a duration of ms, or the longest one, which is 292 years.
func millis(ms int64) time.Duration {
	return time.Duration(min(ms, math.MaxInt64/int64(time.Millisecond))) * time.Millisecond
}
