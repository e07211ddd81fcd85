package catalog

import (
	"slices"
	"time"

	"github.com/flotilla-kv/flotilla/internal/keys/reply"
	"github.com/flotilla-kv/flotilla/internal/keys/syntax"
)

// Wait returns the positions of the keys that the client waits for if this call replies null, and the timeout, where 0
// means forever. It returns no keys if the call does not block.
func (e *Entry) Wait(args [][]byte) (keys []int, timeout time.Duration) {
	if e.Blocks == nil || !e.Takes(len(args)) {
		return nil, 0
	}
	keys, timeout, errorReply := e.Blocks(args)
	if errorReply != "" {
		return nil, 0
	}
	return keys, timeout
}

// WaitsFor returns the type of value that the client waits for, as TYPE names it, and the label of the call's queue.
// Calls with the same label compete for elements, so only one of them gets each element. The label is "" if the command
// consumes nothing.
func (e *Entry) WaitsFor(args [][]byte) (valueType, queueLabel string) {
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

// PeekCommands returns read-only commands that inspect a key on which clients are blocked. Pass their replies to FindsNothing.
func PeekCommands(key []byte) [][][]byte {
	return [][][]byte{{[]byte("type"), key}, {[]byte("xinfo"), []byte("groups"), key}}
}

// FindsNothing reports whether a call that blocks on a single key would find nothing, and so have no effect. If in
// doubt, it returns false. peekReplies holds the replies to the commands of PeekCommands.
func (e *Entry) FindsNothing(args [][]byte, peekReplies []reply.Reply) bool {
	if e.Group != "stream" {
		return peekReplies[0].Text == "none"
	}
	o, _ := syntax.ParseStreamRead(args)
	if o.Group == nil || string(args[len(args)-1]) != ">" {
		return false
	}
	for _, group := range peekReplies[1].Elems {
		if len(group.Elems) == 12 && string(group.Elems[1].Data) == string(o.Group) {
			// The lag is the number of entries that the group has not been sent yet. It is null if it is unknown.
			lag := &group.Elems[11]
			return lag.Kind == reply.KindInt && lag.N == 0
		}
	}
	return false
}

// RestrictToKey rewrites the arguments of a blocking command so that it waits only for the key args[keyIndex]. keys holds the
// positions that Wait has returned, and must contain keyIndex.
func RestrictToKey(args [][]byte, keys []int, keyIndex int) [][]byte {
	if len(keys) == 1 {
		return args
	}
	isDropped := make(map[int]bool)
	name := lower(args[0])
	for _, key := range keys {
		if key != keyIndex {
			isDropped[key] = true
			// Stream commands also have an ID argument for each key.
			isDropped[key+len(keys)] = name == "xread" || name == "xreadgroup"
		}
	}
	var rewritten [][]byte
	for i, arg := range args {
		switch {
		case isDropped[i]:
		case i == 2 && (name == "blmpop" || name == "bzmpop"):
			rewritten = append(rewritten, []byte("1"))
		default:
			rewritten = append(rewritten, arg)
		}
	}
	return rewritten
}

// ErrNoSuchKey is the error of a command that needs its key to exist.
const ErrNoSuchKey = "ERR no such key"

// FixLastIDs replaces each "$" in a blocking XREAD with the stream's current last ID, so that the command can be
// retried while its client waits. "$" means the last ID when the command arrives, not when the client wakes up. The
// arguments of other commands are returned unchanged.
//
// FixLastIDs executes read-only commands through the function run. If one fails, FixLastIDs returns its reply in
// failure. The client must then get that reply, because it would miss entries if it waited.
func FixLastIDs(args [][]byte, run func(args [][]byte) reply.Reply) (fixedArgs [][]byte, failure *reply.Reply) {
	if !syntax.IsWord(args[0], "xread") {
		return args, nil
	}
	o, errorReply := syntax.ParseStreamRead(args)
	if errorReply != "" || !o.Block {
		return args, nil
	}
	fixedArgs = slices.Clone(args)
	for _, key := range o.Keys() {
		if idIndex := key + o.StreamCount; string(args[idIndex]) == "$" {
			r := run([][]byte{[]byte("xinfo"), []byte("stream"), args[key]})
			fixedArgs[idIndex] = lastIDIn(&r)
			if fixedArgs[idIndex] == nil {
				return nil, &r
			}
		}
	}
	return fixedArgs, nil
}

// lastIDIn returns the last ID from a reply of XINFO STREAM. It returns 0-0 if the stream does not exist, and nil for
// any other error.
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

// blockingParser returns the Entry.Blocks function of a command, or nil if it never blocks.
func blockingParser(name string) func(args [][]byte) (keys []int, timeout time.Duration, errorReply string) {
	switch name {
	case "blpop", "brpop", "bzpopmin", "bzpopmax":
		return parseKeysAndTimeout
	case "blmove":
		return parseBLMove
	case "brpoplpush":
		return parseBRPopLPush
	case "blmpop":
		return multiPopParser("left", "right")
	case "bzmpop":
		return multiPopParser("min", "max")
	case "xread", "xreadgroup":
		return parseStreamWait
	}
	return nil
}

// parseKeysAndTimeout implements Entry.Blocks for commands such as BLPOP, whose arguments are: key [key ...] timeout.
func parseKeysAndTimeout(args [][]byte) (keys []int, timeout time.Duration, errorReply string) {
	last := len(args) - 1
	for i := 1; i < last; i++ {
		keys = append(keys, i)
	}
	timeout, errorReply = syntax.ParseTimeout(args[last])
	return keys, timeout, errorReply
}

func parseBLMove(args [][]byte) (keys []int, timeout time.Duration, errorReply string) {
	for _, arg := range args[3:5] {
		if !syntax.IsWord(arg, "left") && !syntax.IsWord(arg, "right") {
			return nil, 0, syntax.ErrSyntax
		}
	}
	timeout, errorReply = syntax.ParseTimeout(args[5])
	return []int{1}, timeout, errorReply
}

func parseBRPopLPush(args [][]byte) (keys []int, timeout time.Duration, errorReply string) {
	timeout, errorReply = syntax.ParseTimeout(args[3])
	return []int{1}, timeout, errorReply
}

// multiPopParser returns the Entry.Blocks function of BLMPOP or BZMPOP. Their first argument is the timeout, and
// syntax.ParseMultiPop parses the rest.
func multiPopParser(firstSide, lastSide string) func(args [][]byte) (keys []int, timeout time.Duration, errorReply string) {
	return func(args [][]byte) (keys []int, timeout time.Duration, errorReply string) {
		p, errorReply := syntax.ParseMultiPop(args, 2, firstSide, lastSide)
		if errorReply == "" {
			timeout, errorReply = syntax.ParseTimeout(args[1])
		}
		return p.Keys, timeout, errorReply
	}
}

func parseStreamWait(args [][]byte) ([]int, time.Duration, string) {
	o, errorReply := syntax.ParseStreamRead(args)
	if errorReply != "" || !o.Block {
		return nil, 0, errorReply
	}
	return o.Keys(), o.Timeout, ""
}
