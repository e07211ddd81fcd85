package commands

import (
	"bytes"
	"fmt"
	"strconv"
	"strings"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/keys/keyspace"
	"github.com/flotilla-kv/flotilla/internal/keys/reply"
	"github.com/flotilla-kv/flotilla/internal/redis/redistest"
)

// These tests check that the cost of a command follows its job, and not the size of the value.

// runProgram runs commands as a transaction does, and stores their changes. It returns the replies, and the space.
func (l *localDB) runProgram(lines ...string) (replies []reply.Reply, space *keyspace.Space) {
	space = keyspace.New(l, l.time())
	env := &Env{Space: space, Random: l.random}
	for _, line := range lines {
		replies = append(replies, Run(env, bytes.Fields([]byte(line))))
	}
	l.store(space.Changes())
	return replies, space
}

// In a large collection, the elements of a command rarely share a leaf. Each must still cost only about one page.
func TestANewElementCostsAboutOnePage(t *testing.T) {
	const stored, added = 150_000, 1000
	for command, format := range map[string]string{"hset": " field:%[1]d value:%[1]d", "sadd": " member:%d", "zadd": " 7 member:%d", "rpush": " %d"} {
		local := newLocal()
		local.runProgram(loadLine(command, format, 0, stored))
		_, space := local.runProgram(loadLine(command, format, stored, added))
		changes, changedBytes := space.Changes(), 0
		for _, c := range changes {
			changedBytes += len(c.Body)
		}
		if read := len(space.Reads()); read > added*5/4 || len(changes) > added*5/4 || changedBytes > added*1024 {
			t.Errorf("%s of %d elements reads %d pages, and writes %d with %d bytes", command, added, read, len(changes), changedBytes)
		}
	}
}

// loadLine returns a command that adds n elements to the key k. The format makes an element from its number.
func loadLine(command, format string, first, n int) string {
	line := []byte(command + " k")
	for i := range n {
		line = fmt.Appendf(line, format, first+i)
	}
	return string(line)
}

func TestATransactionCopiesAStringOnce(t *testing.T) {
	const writes, writeBytesMax = 5000, 512
	for _, size := range []int{200_000, 1_000_000} {
		for _, format := range []string{"setbit k %d 1", "append k %d", "setrange k %d y", "bitfield k incrby u8 #%d 1"} {
			local := newLocal()
			local.do("set", "k", strings.Repeat("x", size))
			var lines []string
			for i := range writes {
				lines = append(lines, fmt.Sprintf(format, 33*i))
			}
			// The string is read once, and copied once.
			if _, space := local.runProgram(lines...); space.Memory() > 2*size+writes*writeBytesMax {
				t.Errorf("%d times %q on %d bytes cost %d bytes", writes, format, size, space.Memory())
			}
		}
	}
}

// A string changes in place. That must not reach its stored value, its copies, or the replies of earlier commands.
func TestWritesInPlaceSpareEarlierResults(t *testing.T) {
	script := []string{"setrange k 0 A", "get k", "setrange k 1 B", "getrange k 0 3", "setrange k 2 C", "copy k copy",
		"setrange k 3 D", "setrange copy 4 E", "get k", "get copy"}
	for _, hasPages := range []bool{false, true} {
		if hasPages {
			t.Cleanup(keyspace.SmallPages(6 /* inlineBytes */, 64 /* nodeBytes */))
		}
		together, apart := newLocal(), newLocal()
		together.do("set", "k", "abcdefghij")
		apart.do("set", "k", "abcdefghij")
		stored := make(map[*keyspace.Stored]string)
		for _, s := range together.stored {
			stored[&s] = string(s.Body)
		}
		replies, _ := together.runProgram(script...)
		for i, line := range script {
			if got, want := redistest.EncodeReply(replies[i], false /* resp3 */), apart.do(words(line)...); got != want {
				t.Errorf("with pages %v: command %d, %s, replies %q, want %q", hasPages, i, line, got, want)
			}
		}
		for s, body := range stored {
			if string(s.Body) != body {
				t.Errorf("with pages %v: the stored value %q became %q", hasPages, body, s.Body)
			}
		}
	}
}

func TestUndoDropsWritesInPlace(t *testing.T) {
	space := keyspace.New(newLocal(), 1 /* now */)
	k := space.Key([]byte("k"))
	k.Overwrite(0, []byte("kept"))
	changes, _ := space.Take()
	k.Overwrite(0, []byte("lost"))
	space.Undo()
	if string(k.Bytes()) != "kept" || string(changes[0].Body) != "kept" {
		t.Errorf("the key has %q, and the earlier change %q", k.Bytes(), changes[0].Body)
	}
}

func TestSDiffReadsLittleOfALargeSet(t *testing.T) {
	local := newLocal()
	local.fill(30_000, "", "sadd", "large")
	local.do("sadd", "small", "7", "new", "29999")
	replies, space := local.runProgram("sdiff small large")
	if got, read := redistest.EncodeReply(replies[0], false /* resp3 */), len(space.Reads()); got != "*1\r\n$3\r\nnew\r\n" || read > 10 {
		t.Errorf("SDIFF replies %q, and has read %d keys and pages", got, read)
	}
}

func TestZDiffVisitsSmallInputsOnce(t *testing.T) {
	const members, inputs = 5000, 500
	local := newLocal()
	local.fill(members, "1", "zadd", "large")
	line := fmt.Sprintf("zdiffstore result %d large", 1+inputs)
	for i := range inputs {
		name := strconv.Itoa(1 + i)
		local.do("zadd", name, "1", name)
		line += " " + name
	}
	_, space := local.runProgram(line)
	if got := local.do("zcard", "result"); got != ":4500\r\n" || space.Memory() > 512*(members+inputs) {
		t.Errorf("the result has %q members, and has cost %d bytes", got, space.Memory())
	}
}
