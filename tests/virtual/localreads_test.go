package virtual

import (
	"fmt"
	"io"
	"strings"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/nodetest"
)

// TestEvenReadsAtOneNodeMoveNoShard spreads reads evenly over all shards, but sends them to one node, which serves
// them as leader or follower. The load report must count all of them, and no shard may move.
func TestEvenReadsAtOneNodeMoveNoShard(t *testing.T) {
	t.Parallel()
	nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
		const reads, perSecond, seconds = 200, 25, 60
		c.Bootstrap(3, cluster.Shape{Shards: 32, Groups: 3})
		status := func() *flotillav1.ClusterStatus {
			s, err := c.ClusterClient(0).GetStatus(t.Context(), &flotillav1.GetStatusRequest{Loads: true})
			if err != nil {
				t.Fatal(err)
			}
			return s
		}
		conn, err := c.Dial(t.Context(), "tcp", c.RESP(0))
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		var pipeline []byte
		for i := range reads {
			pipeline = fmt.Appendf(pipeline, "GET %d\n", i)
		}
		before, want := status(), strings.Repeat("$-1\r\n", reads)
		replies, ticks := make([]byte, len(want)), time.Tick(time.Second/perSecond)
		for range perSecond * seconds {
			<-ticks
			if _, err = conn.Write(pipeline); err == nil {
				_, err = io.ReadFull(conn, replies)
			}
			if err != nil || string(replies) != want {
				t.Fatalf("the pipeline returned %.40q (error %v), want only nil replies", replies, err)
			}
		}
		after, reportedReads := status(), uint64(0)
		for _, g := range after.Loads {
			for _, s := range g.Shards {
				reportedReads += s.ReadsPerS
			}
		}
		if after.ConfigNum != before.ConfigNum || reportedReads < reads*perSecond*9/10 || reportedReads > reads*perSecond*11/10 {
			t.Errorf("the config number went from %d to %d, and the status shows %d reads a second; want no change and about %d",
				before.ConfigNum, after.ConfigNum, reportedReads, reads*perSecond)
		}
	})
}
