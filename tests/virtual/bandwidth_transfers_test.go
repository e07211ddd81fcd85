package virtual

import (
	"context"
	"fmt"
	"io"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	v1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/backup"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster/embedded"
	"github.com/flotilla-kv/flotilla/internal/testkit/nodetest"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

const (
	transferBytes = 20_000_000
	// transferValueBytes is large, because few keys keep the tests cheap.
	transferValueBytes = 50_000
)

// transferLab has three zones, and one shard in one group, which the first node leads. That is the worst case, because
// most transfers work on several shards or groups at a time.
type transferLab struct {
	*nodetest.Cluster
	t         *testing.T
	roundTrip time.Duration
}

func newTransferLab(t *testing.T, c *nodetest.Cluster) transferLab {
	addInZones(c, "a", "b", "c")
	c.Bootstrap(3, cluster.Shape{Shards: 1, Groups: 1})
	c.SetSetting("leader-zone", "a")
	wait.For(t, "the first node leads", func() bool { return c.LeaderOf("key") == 0 })
	c.Settle()
	return transferLab{c, t, 60 * time.Millisecond}
}

// spread puts distant links of 200 Mbit/s between all nodes, and between them and the clients.
func (l transferLab) spread() {
	shapeLinks(l.Cluster, l.roundTrip, 200*mbit)
	for _, n := range l.Nodes {
		for _, ends := range [][2]string{{n.Host, embedded.ClientHost}, {embedded.ClientHost, n.Host}} {
			l.Net.SetDelay(ends[0], ends[1], l.roundTrip/2)
			l.Net.SetRateLimit(ends[0], ends[1], 200*mbit)
		}
	}
}

// fillWith writes transferBytes in values of the given size.
func fillWith(t *testing.T, c *nodetest.Cluster, valueBytes int) {
	kv, keys := c.Client(0), 0
	for values := range slices.Chunk(incompressible(transferBytes), 250_000) {
		var pairs []any
		for value := range slices.Chunk(values, valueBytes) {
			keys++
			pairs = append(pairs, fmt.Sprint("key", keys), value)
		}
		mustRunCommand(t, kv, "MSET", pairs...)
	}
}

func (l transferLab) fill() { fillWith(l.t, l.Cluster, transferValueBytes) }

// bytesTo returns how much a host has got from all others.
func (l transferLab) bytesTo(host string) int {
	bytes := l.Net.ReceivedBytes(embedded.ClientHost, host)
	for _, n := range l.Nodes {
		bytes += l.Net.ReceivedBytes(n.Host, host)
	}
	return bytes
}

// rateTo calls the function transfer, and returns the MB/s at which a host gets the data, without the first quarter.
func (l transferLab) rateTo(host string, transfer func()) float64 {
	l.spread()
	began, before := time.Now(), l.bytesTo(host)
	var reached []time.Duration
	meter := startJob(l.t, func(ctx context.Context) error {
		ctx, cancel := context.WithTimeout(ctx, 30*time.Second)
		defer cancel()
		for _, bytes := range []int{transferBytes / 4, transferBytes} {
			for l.bytesTo(host)-before < bytes && ctx.Err() == nil {
				time.Sleep(5 * time.Millisecond)
			}
			reached = append(reached, time.Since(began))
		}
		return ctx.Err()
	})
	transfer()
	mustSucceed(l.t, meter.wait())
	l.t.Logf("a quarter after %v, all after %v, the end after %v", reached[0], reached[1], time.Since(began))
	return transferBytes * 3 / 4 / 1e6 / (reached[1] - reached[0]).Seconds()
}

func (l transferLab) newReplica() float64 {
	l.fill()
	l.SetSetting("balancing", "off")
	addInZones(l.Cluster, "c")
	l.Start(3)
	l.WaitReady(3)
	defer l.wantSnapshots(3, 1)
	drain := changeCluster(&v1.ChangeClusterRequest{Change: &v1.ChangeClusterRequest_DrainNode{DrainNode: l.ID(2)}})
	return l.rateTo(l.Nodes[3].Host, func() {
		slowCopies{l.Cluster, l.t}.give(drain)
		l.Settle()
	})
}

func (l transferLab) wantSnapshots(node int, want float64) {
	if got := l.Metric(node, "flotilla_snapshots_installed_total"); got != want {
		l.t.Errorf("the node has installed %v snapshots, want %v", got, want)
	}
}

func (l transferLab) catchUp() float64 {
	defer l.wantSnapshots(2, 0)
	l.Stop(2)
	l.fill()
	return l.rateTo(l.Nodes[2].Host, func() { l.Start(2) })
}

// comparison sends only digests. It returns the rate at which the replicas are read, once all connections are open.
func (l transferLab) comparison() float64 {
	l.fill()
	_, group := l.Locate("key")
	shapeLinks(l.Cluster, l.roundTrip, 200*mbit)
	var began time.Time
	for range 2 {
		began = time.Now()
		stream, err := v1.NewVerifierClient(l.Conn(0)).CompareGroup(l.t.Context(), &v1.CompareGroupRequest{Group: group})
		for err == nil {
			_, err = stream.Recv()
		}
		if err != io.EOF {
			l.t.Fatal(err)
		}
	}
	return transferBytes / 1e6 / time.Since(began).Seconds()
}

func (l transferLab) asPrimary() *regions {
	return &regions{t: l.t, primary: l.Cluster, dir: l.t.TempDir()}
}

// asStandby returns a pair whose primary is filled and archived.
func (l transferLab) asStandby() *regions {
	r := &regions{t: l.t, primary: nodetest.NewSeparateCluster(l.t), standby: l.Cluster, dir: l.t.TempDir()}
	r.primary.Bootstrap(1, cluster.Shape{Shards: 1, Groups: 1})
	fillWith(l.t, r.primary, transferValueBytes)
	r.startArchive(r.primary)
	time.Sleep(time.Second)
	return r
}

func (l transferLab) backUp() float64 {
	l.fill()
	return l.rateTo(embedded.ClientHost, func() { mustSucceed(l.t, l.asPrimary().backUpPrimary(backup.Options{})) })
}

func (l transferLab) archive() float64 {
	r := l.asPrimary()
	var isHeld atomic.Bool
	r.startArchiveOf(pausedNodes{backupNodes: backupNodes{l.Cluster}, beforeRequest: func(any) {
		for isHeld.Load() && l.t.Context().Err() == nil {
			time.Sleep(10 * time.Millisecond)
		}
	}}, r.saver())
	isHeld.Store(true)
	time.Sleep(10 * time.Millisecond)
	l.fill()
	return l.rateTo(embedded.ClientHost, func() { isHeld.Store(false) })
}

func (l transferLab) restore() float64 {
	t, ctx, repo := l.t, l.t.Context(), l.asStandby().repo()
	records, err := backup.LoadRecords(ctx, repo)
	mustSucceed(t, err)
	plan, err := backup.PlanForMoment(records, records[0].Cut)
	mustSucceed(t, err)
	rebuilt, err := backup.Rebuild(ctx, repo, records[0].Name, plan, t.TempDir(), nil)
	mustSucceed(t, err)
	defer rebuilt.Close()
	return l.rateTo(l.Nodes[0].Host, func() { mustSucceed(t, errorOnly(rebuilt.Load(ctx, backupNodes{l.Cluster}, nil))) })
}

func (l transferLab) standby() float64 {
	r := l.asStandby()
	return l.rateTo(l.Nodes[0].Host, func() { r.startFollower() })
}

func (l transferLab) importFile() float64 {
	file := []byte("REDIS0009")
	for i := range transferBytes / transferValueBytes {
		file = fmt.Appendf(file, "\x00\x04%04d\x80\x00\x00", i)
		file = append(append(file, transferValueBytes>>8, transferValueBytes&0xff), incompressible(transferValueBytes)...)
	}
	file = append(append(file, 0xff), make([]byte, 8)...)
	s := &importFixture{t: l.t, c: l.Cluster, tempDir: l.t.TempDir()}
	return l.rateTo(l.Nodes[0].Host, func() { mustSucceed(l.t, s.importFiles(file)) })
}

func (l transferLab) scan() float64 {
	fillWith(l.t, l.Cluster, 500)
	kv := l.Client()
	return l.rateTo(embedded.ClientHost, func() {
		for _, err := range kv.Scan(l.t.Context(), client.Prefix("key")) {
			mustSucceed(l.t, err)
		}
	})
}

func (l transferLab) mirror() float64 {
	fillWith(l.t, l.Cluster, 500)
	kv := l.Client()
	return l.rateTo(embedded.ClientHost, func() {
		m, err := kv.Mirror(l.t.Context(), "key")
		mustSucceed(l.t, err)
		m.Close()
	})
}

// A bare stream has 25 MB/s on these links.
func TestTransfersOverDistantLinks(t *testing.T) {
	const mostOfTheLink = 0.7 * 25
	at150 := func(measure func(transferLab) float64) func(transferLab) float64 {
		return func(l transferLab) float64 {
			l.roundTrip = 150 * time.Millisecond
			return measure(l)
		}
	}
	for _, test := range []struct {
		name    string
		measure func(transferLab) float64
		rateMin float64
	}{
		{"new replica", transferLab.newReplica, mostOfTheLink},
		{"catch-up", transferLab.catchUp, mostOfTheLink},
		{"new replica at 150 ms", at150(transferLab.newReplica), mostOfTheLink},
		{"comparison", transferLab.comparison, 32},
		{"backup", transferLab.backUp, mostOfTheLink},
		{"archive", transferLab.archive, 15},
		{"restore", transferLab.restore, mostOfTheLink},
		{"standby", transferLab.standby, mostOfTheLink},
		{"import", transferLab.importFile, mostOfTheLink},
		{"scan", transferLab.scan, 5},
		{"mirror", transferLab.mirror, mostOfTheLink},
	} {
		t.Run(test.name, func(t *testing.T) {
			nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
				rate := test.measure(newTransferLab(t, c))
				t.Logf("%.1f MB/s", rate)
				if rate < test.rateMin {
					t.Errorf("want at least %.1f MB/s", test.rateMin)
				}
			})
		})
	}
}
