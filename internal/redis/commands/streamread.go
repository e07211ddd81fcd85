package commands

import (
	"slices"
	"time"

	"github.com/flotilla-kv/flotilla/internal/keys/keyspace"
	"github.com/flotilla-kv/flotilla/internal/keys/reply"
)

func runXRange(c *Call)    { c.streamRange(2, 3, false) }
func runXRevRange(c *Call) { c.streamRange(3, 2, true) }

// streamRange replies the entries between the IDs that two arguments name.
func (c *Call) streamRange(first, final int, backwards bool) {
	from, to, count := c.firstID(first), c.finalID(final), int64(-1)
	for i := 4; i < len(c.args); i += 2 {
		if !c.is(i, "count") || i+1 == len(c.args) {
			c.fail(errSyntax)
			return
		}
		count = max(c.int(i+1), 0)
	}
	if s := c.stream(1); count == 0 && c.key(1).Exists() {
		c.answer(reply.NullArray())
	} else {
		c.answer(entriesBetween(s, from, to, backwards, count))
	}
}

// entriesBetween is the reply with at most count entries, all if count is not positive.
func entriesBetween(s *keyspace.Stream, from, to keyspace.EntryID, backwards bool, count int64) reply.Reply {
	var entries []reply.Reply
	s.Each(from, to, backwards, func(e keyspace.Entry) bool {
		entries = append(entries, replyEntry(e))
		return count <= 0 || int64(len(entries)) < count
	})
	return reply.Array(entries...)
}

// readOptions are the arguments of XREAD and XREADGROUP.
type readOptions struct {
	block           bool
	timeout         time.Duration
	count           int64 // 0 for all
	group, consumer []byte
	noAck           bool
	first, streams  int // where the keys begin, and how many there are. Their IDs follow
}

// parseRead parses the arguments of XREAD, or of XREADGROUP. Otherwise it returns the error.
func parseRead(args [][]byte) (o readOptions, fault string) {
	groups := len(args[0]) == len("xreadgroup")
	for i := 1; i < len(args) && o.first == 0; i++ {
		more := len(args) - i - 1
		switch word := args[i]; {
		case isWord(word, "block") && more >= 1:
			i++
			o.block = true
			o.timeout, fault = millisTimeout(args[i])
			if fault != "" {
				return o, fault
			}
		case isWord(word, "count") && more >= 1:
			i++
			n, ok := ParseInt(args[i])
			if !ok {
				return o, errNotInteger
			}
			o.count = max(n, 0)
		case isWord(word, "streams") && more >= 1:
			if more%2 != 0 {
				return o, "ERR Unbalanced XREAD list of streams: for each stream key an ID or '$' must be specified."
			}
			o.first, o.streams = i+1, more/2
		case isWord(word, "group") && more >= 2:
			if !groups {
				return o, "ERR The GROUP option is only supported by XREADGROUP. You called XREAD instead."
			}
			o.group, o.consumer = args[i+1], args[i+2]
			i += 2
		case isWord(word, "noack"):
			if !groups {
				return o, "ERR The NOACK option is only supported by XREADGROUP. You called XREAD instead."
			}
			o.noAck = true
		default:
			return o, errSyntax
		}
	}
	switch {
	case o.first == 0:
		return o, errSyntax
	case groups && o.group == nil:
		return o, "ERR Missing GROUP option for XREADGROUP"
	}
	return o, ""
}

// keys are the positions of the keys.
func (o *readOptions) keys() []int {
	at := make([]int, o.streams)
	for i := range at {
		at[i] = o.first + i
	}
	return at
}

func streamKeys(args [][]byte) ([]int, bool) {
	o, fault := parseRead(args)
	if fault != "" {
		return nil, false
	}
	return o.keys(), true
}

func streamsToWaitFor(args [][]byte) ([]int, time.Duration, string) {
	o, fault := parseRead(args)
	if fault != "" || !o.block {
		return nil, 0, fault
	}
	return o.keys(), o.timeout, ""
}

// BlocksStreams returns the error of a script that reads streams with BLOCK, "" if this is no such call.
func BlocksStreams(args [][]byte) (fault string) {
	if !isWord(args[0], "xread") && !isWord(args[0], "xreadgroup") {
		return ""
	}
	if o, _ := parseRead(args); !o.block {
		return ""
	}
	return string(args[0]) + " command is not allowed with BLOCK option from scripts"
}

// FixLastIDs returns the arguments with which a command can be run again while its client waits. "$" means to
// XREAD the last ID that a stream has when the command arrives, not when the client wakes up: that ID takes its
// place. run runs a command that only reads. If it fails, failed is the reply to the client, which must not wait:
// it would miss entries. All other commands stay as they are.
func FixLastIDs(args [][]byte, run func(args [][]byte) reply.Reply) (fixed [][]byte, failed *reply.Reply) {
	if !isWord(args[0], "xread") {
		return args, nil
	}
	o, fault := parseRead(args)
	if fault != "" || !o.block {
		return args, nil
	}
	fixed = slices.Clone(args)
	for _, key := range o.keys() {
		if id := key + o.streams; string(args[id]) == "$" {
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
	if r.Text == errNoSuchKey {
		return []byte("0-0")
	}
	for i := range r.Elems {
		if r.Elems[i].Text == "last-generated-id" {
			return []byte(r.Elems[i+1].Text)
		}
	}
	return nil
}

func lastID(k *keyspace.Key) keyspace.EntryID {
	if !k.Exists() || k.Kind() != keyspace.KindStream {
		return keyspace.EntryID{}
	}
	return k.Stream().LastID
}

func runXRead(c *Call) {
	o, fault := parseRead(c.args)
	if fault != "" {
		c.fail(fault)
		return
	}
	after := make([]keyspace.EntryID, o.streams)
	for i, key := range o.keys() {
		c.typed(key, keyspace.KindStream)
		switch id := key + o.streams; string(c.arg(id)) {
		case "$":
			after[i] = lastID(c.key(key))
		case ">":
			c.fail("ERR The > ID can be specified only when calling XREADGROUP using the GROUP <group> <consumer> option.")
		default:
			after[i] = c.entryID(id)
		}
	}
	var streams []reply.Reply
	for i, key := range o.keys() {
		if s := c.stream(key); s.TopID().Compare(after[i]) > 0 {
			from, _ := after[i].Next()
			streams = append(streams, reply.Bulk(c.arg(key)), entriesBetween(s, from, keyspace.MaxEntryID, false, o.count))
		}
	}
	c.answerStreams(streams)
}

// answerStreams replies names of streams and their entries in turn, or null if there are none.
func (c *Call) answerStreams(streams []reply.Reply) {
	c.answer(reply.NullArray())
	if len(streams) > 0 {
		c.answer(reply.PairMap(streams...))
	}
}
