package catalog

import (
	"slices"
	"time"

	"github.com/flotilla-kv/flotilla/internal/keys/reply"
	"github.com/flotilla-kv/flotilla/internal/keys/syntax"
)

// Wait returns the positions of the keys for which a client waits if this call replies null, and for how long,
// 0 for ever. Without keys it does not wait.
func (e *Entry) Wait(args [][]byte) (keys []int, timeout time.Duration) {
	if e.Blocks == nil || !e.Takes(len(args)) {
		return nil, 0
	}
	keys, timeout, fault := e.Blocks(args)
	if fault != "" {
		return nil, 0
	}
	return keys, timeout
}

// WaitsFor returns the type of the values for which a client waits, as TYPE names it, and which commands compete with
// this one: those with the same rivals, because only one of them gets an element. rivals is "" if the command takes
// nothing away.
func (e *Entry) WaitsFor(args [][]byte) (kind, rivals string) {
	switch e.Group {
	case "sorted-set":
		return "zset", "zset"
	case "stream":
		if o, _ := syntax.ParseStreamRead(args); o.Group != nil {
			return "stream", "group " + string(o.Group)
		}
		return "stream", ""
	}
	return e.Group, e.Group
}

// Peek returns commands that only read, and whose replies tell FindsNothing what there is for clients that wait for a key.
func Peek(key []byte) [][][]byte {
	return [][][]byte{{[]byte("type"), key}, {[]byte("xinfo"), []byte("groups"), key}}
}

// FindsNothing reports whether a call that waits for only one key would find nothing, and so have no effect. If in
// doubt, it returns false. peeked are the replies to the commands of Peek.
func (e *Entry) FindsNothing(args [][]byte, peeked []reply.Reply) bool {
	if e.Group != "stream" {
		return peeked[0].Text == "none"
	}
	o, _ := syntax.ParseStreamRead(args)
	if o.Group == nil || string(args[len(args)-1]) != ">" {
		return false
	}
	for _, group := range peeked[1].Elems {
		if len(group.Elems) == 12 && string(group.Elems[1].Data) == string(o.Group) {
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

// ErrNoSuchKey is the error of a command that needs its key to exist.
const ErrNoSuchKey = "ERR no such key"

// FixLastIDs returns the arguments with which a command can be run again while its client waits. "$" means to
// XREAD the last ID that a stream has when the command arrives, not when the client wakes up: that ID takes its
// place. run runs a command that only reads. If it fails, failed is the reply to the client, which must not wait:
// it would miss entries. All other commands stay as they are.
func FixLastIDs(args [][]byte, run func(args [][]byte) reply.Reply) (fixed [][]byte, failed *reply.Reply) {
	if !syntax.IsWord(args[0], "xread") {
		return args, nil
	}
	o, fault := syntax.ParseStreamRead(args)
	if fault != "" || !o.Block {
		return args, nil
	}
	fixed = slices.Clone(args)
	for _, key := range o.Keys() {
		if id := key + o.Streams; string(args[id]) == "$" {
			r := run([][]byte{[]byte("xinfo"), []byte("stream"), args[key]})
			fixed[id] = lastIDIn(&r)
			if fixed[id] == nil {
				return nil, &r
			}
		}
	}
	return fixed, nil
}

// lastIDIn is the last ID in a reply of XINFO STREAM, nil if that is an error. A stream that does not exist has
// 0-0.
func lastIDIn(r *reply.Reply) []byte {
	if r.Text == ErrNoSuchKey {
		return []byte("0-0")
	}
	for i := range r.Elems {
		if r.Elems[i].Text == "last-generated-id" {
			return []byte(r.Elems[i+1].Text)
		}
	}
	return nil
}

// blocksOf returns the Blocks of a command, nil if it never waits.
func blocksOf(name string) func(args [][]byte) (keys []int, timeout time.Duration, fault string) {
	switch name {
	case "blpop", "brpop", "bzpopmin", "bzpopmax":
		return keysThenTimeout
	case "blmove":
		return blmoveBlocks
	case "brpoplpush":
		return brpoplpushBlocks
	case "blmpop":
		return waitingMultiPop("left", "right")
	case "bzmpop":
		return waitingMultiPop("min", "max")
	case "xread", "xreadgroup":
		return streamsToWaitFor
	}
	return nil
}

// keysThenTimeout is the Blocks of BLPOP and BZPOPMIN: key [key ...] timeout.
func keysThenTimeout(args [][]byte) (keys []int, timeout time.Duration, fault string) {
	last := len(args) - 1
	for i := 1; i < last; i++ {
		keys = append(keys, i)
	}
	timeout, fault = syntax.ParseTimeout(args[last])
	return keys, timeout, fault
}

func blmoveBlocks(args [][]byte) (keys []int, timeout time.Duration, fault string) {
	for _, arg := range args[3:5] {
		if !syntax.IsWord(arg, "left") && !syntax.IsWord(arg, "right") {
			return nil, 0, syntax.ErrSyntax
		}
	}
	timeout, fault = syntax.ParseTimeout(args[5])
	return []int{1}, timeout, fault
}

func brpoplpushBlocks(args [][]byte) (keys []int, timeout time.Duration, fault string) {
	timeout, fault = syntax.ParseTimeout(args[3])
	return []int{1}, timeout, fault
}

// waitingMultiPop returns the Blocks of BLMPOP or BZMPOP: timeout, and what syntax.ParseMultiPop parses.
func waitingMultiPop(first, last string) func(args [][]byte) (keys []int, timeout time.Duration, fault string) {
	return func(args [][]byte) (keys []int, timeout time.Duration, fault string) {
		p, fault := syntax.ParseMultiPop(args, 2, first, last)
		if fault == "" {
			timeout, fault = syntax.ParseTimeout(args[1])
		}
		return p.Keys, timeout, fault
	}
}

func streamsToWaitFor(args [][]byte) ([]int, time.Duration, string) {
	o, fault := syntax.ParseStreamRead(args)
	if fault != "" || !o.Block {
		return nil, 0, fault
	}
	return o.Keys(), o.Timeout, ""
}
