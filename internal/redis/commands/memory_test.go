package commands

import (
	"bytes"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/keys/keyspace"
)

// TestTemporaryMemoryIsCharged checks that a command's temporary memory counts against
// the limit. It must be released when the command ends, because a script may repeat the
// command.
func TestTemporaryMemoryIsCharged(t *testing.T) {
	const memoryBytesMax = 512 << 20
	local := newLocal()
	local.fill(3_000, "", "sadd", "s")
	local.fill(3_000, "1", "zadd", "z")
	isRefused := func(line string, freeBytes, times int) bool {
		space := keyspace.New(local, local.time())
		space.MayBuild(memoryBytesMax - freeBytes)
		for range times {
			Run(&Env{Space: space}, bytes.Fields([]byte(line)))
		}
		return space.TooMuch()
	}
	if isRefused("smembers s", 50_000 /* freeBytes */, 1 /* times */) {
		t.Error("SMEMBERS is refused, although it needs no memory besides the elements")
	}
	for _, line := range []string{"sunion s", "sdiff s", "dump s", "zpopmin z 600"} {
		if !isRefused(line, 50_000 /* freeBytes */, 1 /* times */) {
			t.Errorf("%s is not refused, although too little memory is left for it", line)
		}
	}
	for _, line := range []string{"sunion s", "sdiff s", "dump s"} {
		if isRefused(line, 200_000 /* freeBytes */, 4 /* times */) {
			t.Errorf("%s is refused when repeated, so it does not release its memory", line)
		}
	}
}
