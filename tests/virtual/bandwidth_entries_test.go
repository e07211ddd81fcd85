package virtual

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/memnet"
	"github.com/flotilla-kv/flotilla/internal/testkit/nodetest"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

// narrowLab has three zones that are 20 ms apart, with links of 50 Mbit/s. The first node leads all groups.
type narrowLab struct {
	*nodetest.Cluster
	t  *testing.T
	kv *client.Client
	// smallKey is in one group, and largeTags has a {tag} of each other group.
	smallKey  string
	largeTags []string
}

func newNarrowLab(t *testing.T, c *nodetest.Cluster, groups int) *narrowLab {
	addInZones(c, "a", "b", "c")
	c.Bootstrap(3, cluster.Shape{Shards: 16, Groups: groups})
	c.SetSetting("leader-zone", "a")
	tags := keyOfEachGroup(c)
	for _, tag := range tags {
		wait.For(t, "the first node leads", func() bool { return c.LeaderOf(tag) == 0 })
	}
	c.Settle()
	c.SetSetting("balancing", "off")
	shapeLinks(c, 20*time.Millisecond, 50*mbit)
	return &narrowLab{Cluster: c, t: t, kv: c.Client(), smallKey: tags[0], largeTags: tags[1:]}
}

// inNarrowLab also checks that no leader changes.
func inNarrowLab(t *testing.T, groups int, test func(*narrowLab)) {
	t.Parallel()
	nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
		l := newNarrowLab(t, c, groups)
		check := forbidElections(t, c)
		test(l)
		check()
	})
}

func (l *narrowLab) smallPutP90() time.Duration {
	return p90Of(l.t, func() error { return errorOnly(l.kv.Put(l.t.Context(), l.smallKey, nil)) })
}

// startWriters fills the links with writes to the other groups. Each must end within the timeout.
func (l *narrowLab) startWriters(writers, bytes int, timeout time.Duration) (stop func()) {
	kv, value := l.Client(), incompressible(bytes*writers)
	stop = startCallers(l.t, writers, func(i int) error {
		ctx, cancel := context.WithTimeout(l.t.Context(), timeout)
		defer cancel()
		return errorOnly(kv.Put(ctx, fmt.Sprint(l.largeTags[i%len(l.largeTags)], i), value[i*bytes:][:bytes]))
	})
	time.Sleep(time.Second / 2)
	return stop
}

func TestSmallPutsPassTheLargeWritesOfAnotherGroup(t *testing.T) {
	inNarrowLab(t, 2, func(l *narrowLab) {
		stopFirst := startBareStream(l.t, l.Cluster, l.Nodes[0].Host, l.Nodes[1].Host)
		stopSecond := startBareStream(l.t, l.Cluster, l.Nodes[0].Host, l.Nodes[2].Host)
		reference := l.smallPutP90()
		stopFirst()
		stopSecond()
		for _, load := range []struct{ writers, bytes int }{{8, 1_000_000}, {200, 10_000}} {
			stop := l.startWriters(load.writers, load.bytes, 3*time.Second)
			got := l.smallPutP90()
			stop()
			l.t.Logf("p90 beside %+v: %v; beside bare streams: %v", load, got, reference)
			if got > 2*reference {
				l.t.Error("want at most twice the time beside bare streams")
			}
		}
	})
}

// The entries of a group wait for many election timeouts. The lab checks that its leader stays.
func TestAFullLinkCausesNoElection(t *testing.T) {
	inNarrowLab(t, 5, func(l *narrowLab) {
		shapeLinks(l.Cluster, 20*time.Millisecond, 10*mbit)
		defer l.startWriters(8, 1_000_000, 10*time.Second)()
		read := func() error { return errorOnly(l.kv.MultiGet(l.t.Context(), l.largeTags[:1])) }
		if got := p90Of(l.t, read); got > 100*time.Millisecond {
			l.t.Errorf("the p90 of a read in a group with large writes is %v, want it to pass them", got)
		}
	})
}

func TestLargeWritesSurviveFaultsOfTheirConnections(t *testing.T) {
	for name, fail := range map[string]func(n *memnet.Network, from, to string){
		"reset":  func(n *memnet.Network, from, to string) { n.ResetBusiest(from, to) },
		"silent": func(n *memnet.Network, from, to string) { n.SilenceBusiest(from, to) },
		"lossy":  func(n *memnet.Network, from, to string) { n.SetStreamLossRate(from, to, 0.005) },
	} {
		t.Run(name, func(t *testing.T) {
			inNarrowLab(t, 2, func(l *narrowLab) {
				defer l.startWriters(4, 1_000_000, 5*time.Second)()
				for _, follower := range l.Nodes[1:] {
					fail(l.Net, l.Nodes[0].Host, follower.Host)
				}
				time.Sleep(6 * time.Second)
				if got := l.smallPutP90(); got > 100*time.Millisecond {
					l.t.Errorf("the p90 of a small put is %v, want it to pass the large ones again", got)
				}
			})
		})
	}
}

// The windows of all groups together exceed the queue to the follower.
func TestAFollowerCatchesUpOnManyGroups(t *testing.T) {
	const groups, values, valueBytes = 16, 20, 200_000
	t.Parallel()
	nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
		l := newNarrowLab(t, c, groups)
		leader, follower := l.Nodes[0].Host, l.Nodes[2].Host
		l.Net.SetRateLimit(leader, l.Nodes[1].Host, 0)
		l.Stop(2)
		value := incompressible(valueBytes)
		for _, tag := range l.largeTags {
			for range values {
				mustSucceed(t, errorOnly(l.kv.Put(t.Context(), tag, value)))
			}
		}
		before, missed := l.Net.SentBytes(leader, follower), len(l.largeTags)*values*valueBytes
		l.Start(2)
		time.Sleep(time.Second * time.Duration(missed*3/2) / (50 * mbit))
		sent := l.Net.SentBytes(leader, follower) - before
		t.Logf("%d bytes were sent for %d", sent, missed)
		if sent < missed || sent > missed*12/10 {
			t.Error("want all bytes, and at most a fifth more")
		}
	})
}

func TestABusyGroupWithSmallWritesPassesLargeOnes(t *testing.T) {
	inNarrowLab(t, 2, func(l *narrowLab) {
		defer l.startWriters(8, 1_000_000, 10*time.Second)()
		values := incompressible(150 * 1000)
		defer startCallers(l.t, 150, func(i int) error {
			return errorOnly(l.kv.Put(l.t.Context(), fmt.Sprint(l.smallKey, i), values[i*1000:][:1000]))
		})()
		if got := l.smallPutP90(); got > 200*time.Millisecond {
			l.t.Errorf("the p90 of a small put is %v, want it to pass the large ones", got)
		}
	})
}
