//go:build long

package resp

import (
	"fmt"
	"strings"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

// TestLongKeysBeyondAReply checks that KEYS refuses a result above the size limit of a reply, and releases the memory.
func TestLongKeysBeyondAReply(t *testing.T) {
	s, _ := startModel(t, 16, nil)
	c := dial(t, s.Addr().String())
	msetArgs := []string{"MSET"}
	for i := range replyBytesMax/60_000 + 1 {
		msetArgs = append(msetArgs, fmt.Sprint(strings.Repeat("long", 15_000), i), "")
		if len(msetArgs) > 100 || i == replyBytesMax/60_000 {
			c.expect("+OK\r\n", msetArgs...)
			msetArgs = msetArgs[:1]
		}
	}
	if got := c.do("KEYS", "*"); !strings.HasPrefix(got, "-UNSUPPORTED ") {
		t.Errorf("KEYS with more than 64 MiB of names got %.100q, want UNSUPPORTED", got)
	}
	wait.For(t, "the memory is given back", func() bool {
		c.expect("+PONG\r\n", "PING")
		return s.pool.held.Load() < 1<<20
	})
}

func TestLongRandomPipelinesAsRedis(t *testing.T) { TestRandomPipelinesAsRedis(t) }

func TestLongAllIsSentBeforeReading(t *testing.T) { TestAllIsSentBeforeReading(t) }
