package commands

import (
	"bytes"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/base/protocol"
	"github.com/flotilla-kv/flotilla/internal/keys/keyspace"
)

// TestMemoryBesideElementsCounts checks that a command's temporary memory counts against
// the limit. It must be released when the command ends, because a script may repeat the
// command.
func TestMemoryBesideElementsCounts(t *testing.T) {
	const builtMax = 512 << 20
	here := newLocal()
	here.fill(3_000, "", "sadd", "s")
	here.fill(3_000, "1", "zadd", "z")
	refused := func(line string, room, times int) bool {
		space := keyspace.New(here, here.time())
		space.MayBuild(builtMax - room)
		for range times {
			Run(&Env{Space: space, Level: protocol.Level3}, bytes.Fields([]byte(line)))
		}
		return space.TooMuch()
	}
	if refused("smembers s", 50_000, 1) {
		t.Error("the elements alone are too much")
	}
	for _, line := range []string{"sunion s", "sdiff s", "dump s", "zpopmin z 600"} {
		if !refused(line, 50_000, 1) {
			t.Errorf("%s runs without room", line)
		}
	}
	for _, line := range []string{"sunion s", "sdiff s", "dump s"} {
		if refused(line, 200_000, 4) {
			t.Errorf("%s keeps its memory", line)
		}
	}
}
