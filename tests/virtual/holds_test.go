package virtual

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	v1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/nodetest"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

// slowCopies is a cluster of four nodes and two shards of 2 MiB each, which it copies at the lowest rate.
type slowCopies struct {
	*nodetest.Cluster
	t *testing.T
}

const slowRate = 64 << 10

func newSlowCopies(t *testing.T, nodes *nodetest.Cluster) slowCopies {
	c := slowCopies{nodes, t}
	c.Bootstrap(4, cluster.Shape{Shards: 2, Groups: 2})
	c.SetSetting("balancing", "off")
	c.SetSetting("copy-rate", fmt.Sprint(slowRate))
	kv, random := c.Client(0), rand.NewChaCha8([32]byte{})
	for i := range 128 {
		value := make([]byte, 32<<10)
		random.Read(value)
		if _, err := kv.Put(t.Context(), fmt.Sprint("key", i), value); err != nil {
			t.Fatal(err)
		}
	}
	return c
}

func (c slowCopies) give(o order) {
	c.t.Helper()
	if _, err := o(c.t.Context(), c.Conn(0)); err != nil {
		c.t.Fatal(err)
	}
}

func pauseMoves(d time.Duration) order {
	return orderOf(v1.NewHoldsClient, v1.HoldsClient.PauseMoves, &v1.PauseMovesRequest{ForMs: d.Milliseconds()})
}

func resumeMoves() order {
	return orderOf(v1.NewHoldsClient, v1.HoldsClient.ResumeMoves, new(v1.ResumeMovesRequest))
}

func cancelAllMoves(d time.Duration) order {
	return orderOf(v1.NewHoldsClient, v1.HoldsClient.CancelAllMoves, &v1.CancelAllMovesRequest{ForMs: d.Milliseconds()})
}

// moveAndDrain moves shard 0 to the other group, and drains a node of the group that it leaves.
func (c slowCopies) moveAndDrain() {
	m := c.Map()
	from := m.Shards[0].Group
	c.give(moveShard(0, m.Shards[1].Group))
	drained := m.Groups[from-1].Members[0].NodeId
	c.give(changeCluster(&v1.ChangeClusterRequest{Change: &v1.ChangeClusterRequest_DrainNode{DrainNode: drained}}))
	wait.For(c.t, "a move and a snapshot have begun", func() bool {
		names := strings.Join(slices.Collect(maps.Keys(c.copied())), " ")
		return strings.Contains(names, "move") && strings.Contains(names, "replica")
	})
}

// copied returns the bytes that each unfinished copy has received, unless there are none.
func (c slowCopies) copied() map[string]int64 {
	bytes := make(map[string]int64)
	for _, i := range c.RunningNodes() {
		report, err := c.ClusterClient(i).GetNodeReport(c.t.Context(), new(v1.GetNodeReportRequest))
		if err != nil {
			c.t.Fatal(err)
		}
		for _, m := range report.Moves {
			bytes[fmt.Sprint("move ", m.Id, " ", m.Phase)] += m.BytesDone
		}
		for _, s := range report.Snapshots {
			bytes[fmt.Sprint("replica ", s.ReplicaId, " of group ", s.Group)] += s.ReceivedBytes
		}
	}
	maps.DeleteFunc(bytes, func(_ string, n int64) bool { return n == 0 })
	return bytes
}

func (c slowCopies) wantNoEvent(kinds ...string) {
	c.t.Helper()
	response, err := c.ClusterClient(0).ListEvents(c.t.Context(), new(v1.ListEventsRequest))
	if err != nil {
		c.t.Fatal(err)
	}
	for _, e := range response.Events {
		if slices.Contains(kinds, e.Kind) {
			c.t.Errorf("unexpected event %s: %s", e.Kind, e.Reason)
		}
	}
}

func TestAPauseStopsCopiesWithinTwoSecondsAndKeepsThem(t *testing.T) { testPause(t, 12*time.Second) }

func testPause(t *testing.T, length time.Duration) {
	nodetest.Virtual(t, func(t *testing.T, nodes *nodetest.Cluster) {
		c := newSlowCopies(t, nodes)
		c.moveAndDrain()
		end := time.Now().Add(length)
		c.give(pauseMoves(length))
		time.Sleep(2 * time.Second)
		held := c.copied()
		time.Sleep(time.Until(end) - time.Second)
		if got := c.copied(); !maps.Equal(got, held) {
			t.Fatalf("the copies had %v two seconds into the pause, and %v at its end", held, got)
		}
		if s := c.Status(); len(s.Health.Concerns) > 0 || s.Progress.IdleMs > 10_000 || s.Holds.GetPause() == nil {
			t.Errorf("at the end of the pause the status has %v, %v and %v", s.Health, s.Progress, s.Holds)
		}
		c.wantNoEvent("move-stalled")

		const running = 5 * time.Second
		time.Sleep(running)
		got := c.copied()
		for name, bytes := range held {
			// A copy may be ahead of the rate by two chunks.
			if more := got[name] - bytes; more < 0 || more > int64(running.Seconds())*slowRate+1<<20 {
				t.Errorf("%s had %d bytes in the pause, and has %d after it", name, bytes, got[name])
			}
		}
		if maps.Equal(got, held) {
			t.Error("nothing is copied after the pause")
		}
		c.SetSetting("copy-rate", "default")
		c.Settle()
	})
}

func TestCancelledCopiesStayCancelledForTheirTime(t *testing.T) {
	nodetest.Virtual(t, func(t *testing.T, nodes *nodetest.Cluster) {
		c := newSlowCopies(t, nodes)
		before := c.Map()
		c.moveAndDrain()
		const length = 20 * time.Second
		end := time.Now().Add(length)
		c.give(cancelAllMoves(length))
		wait.WithinPromise(t, 10*time.Second, func() error {
			if got := c.copied(); len(got) > 0 {
				return fmt.Errorf("these copies are left: %v", got)
			}
			return nil
		})
		c.SetSetting("copy-rate", "default")
		time.Sleep(time.Until(end) - time.Second)
		for i, g := range c.Map().Groups[1:] {
			if want := before.Groups[1+i].Members; len(g.Members) != len(want) || g.Members[2].ReplicaId != want[2].ReplicaId {
				t.Errorf("group %d has the members %v, want %v", g.Id, g.Members, want)
			}
		}

		// The drain continues afterwards, but the order does not come back.
		wait.For(t, "the drain continues", func() bool { return c.Map().Groups[before.Shards[0].Group-1].Members[2].ReplicaId > 3 })
		c.Settle()
		if got, want := c.Map().Shards[0].Group, before.Shards[0].Group; got != want {
			t.Errorf("shard 0 is in group %d, want %d", got, want)
		}
	})
}
