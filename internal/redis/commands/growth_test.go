package commands

import (
	"bytes"
	"fmt"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/base/protocol"
	"github.com/flotilla-kv/flotilla/internal/keys/keyspace"
	"github.com/flotilla-kv/flotilla/internal/keys/reply"
)

// These tests check that the cost of a command follows its job, and not the size of the value.

// runProgram runs commands as a transaction does, and stores their changes. It returns the replies, and the space.
func (l *localDB) runProgram(lines ...string) (replies []reply.Reply, space *keyspace.Space) {
	space = keyspace.New(l, l.time())
	space.AllowLargeStrings()
	env := &Env{Space: space, Random: l.random, Level: protocol.Level3}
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
