package virtual

import (
	"context"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/nodetest"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

const (
	farMoveRoundTrip  = 60 * time.Millisecond
	farMoveRate       = 200 * mbit
	farMoveValueBytes = 50_000
)

// farMove moves a shard over links of 60 ms and 200 Mbit/s. Node 0 leads the target, and node 2 leads neither group.
type farMove struct {
	*nodetest.Cluster
	t  *testing.T
	kv *client.Client
	// tag is that of the moving shard, and targetKey is in another shard of the target.
	tag, targetKey string
	data           []byte
	id             uint64
	// sentBefore is what node 0 had sent to node 2 when the move began.
	sentBefore int
}

func withFarMove(t *testing.T, sourceLeader, bytes int, test func(*farMove)) {
	nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
		addInZones(c, "a", "b", "c")
		c.Bootstrap(3, cluster.Shape{Shards: 8, Groups: 2})
		c.Settle()
		c.SetSetting("balancing", "off")
		tags := keyOfEachGroup(c)
		m := &farMove{Cluster: c, t: t, kv: c.Client(), tag: tags[0], targetKey: tags[1], data: incompressible(bytes)}
		m.lead(m.tag, 2) // So the busiest connections of the other nodes will be those of the move.
		m.write()
		m.lead(m.tag, sourceLeader)
		m.lead(m.targetKey, 0)
		time.Sleep(4 * time.Second) // The nodes forget that they had clients.
		shapeLinks(c, farMoveRoundTrip, farMoveRate)
		test(m)
	})
}

func (m *farMove) lead(key string, node int) {
	_, group := m.Locate(key)
	transfer := &flotillav1.ExecuteRequest_TransferLeader{TransferLeader: &flotillav1.TransferLeader{ToNode: m.ID(node)}}
	wait.For(m.t, "the transfer", func() bool {
		_, _ = m.ClusterClient(node).Execute(m.t.Context(), &flotillav1.ExecuteRequest{Group: group, Operation: transfer})
		return m.Leader(group) == node
	})
}

func (m *farMove) write() {
	for at := 0; at < len(m.data); at += farMoveValueBytes {
		mustSucceed(m.t, errorOnly(m.kv.Put(m.t.Context(), fmt.Sprint(m.tag, at), m.data[at:][:farMoveValueBytes])))
	}
}

// startPuts makes 50 puts a second, half of them to each group.
func (m *farMove) startPuts(timeout time.Duration) (stop func()) {
	return startCallers(m.t, 10, func(i int) error {
		defer sleepUntil(time.Now().Add(time.Second / 5))
		time.Sleep(time.Duration(i) * 5 * time.Millisecond)
		ctx, cancel := context.WithTimeout(m.t.Context(), timeout)
		defer cancel()
		return errorOnly(m.kv.Put(ctx, []string{m.tag, m.targetKey}[i%2], nil))
	})
}

func (m *farMove) begin() {
	shard, _ := m.Locate(m.tag)
	_, group := m.Locate(m.targetKey)
	m.sentBefore += m.copied()
	r, err := m.ClusterClient(0).MoveShard(m.t.Context(), &flotillav1.MoveShardRequest{Shard: shard, ToGroup: group})
	mustSucceed(m.t, err)
	m.id = r.MoveId
}

// copied returns how much the target's leader has sent to a follower.
func (m *farMove) copied() int {
	return m.Net.SentBytes(m.Nodes[0].Host, m.Nodes[2].Host) - m.sentBefore
}

// timeUntilCopied waits until the method copied returns the given bytes.
func (m *farMove) timeUntilCopied(bytes int) time.Duration {
	began := time.Now()
	for m.copied() < bytes {
		if time.Sleep(5 * time.Millisecond); time.Since(began) > time.Minute {
			m.t.Fatalf("%d bytes are copied after a minute, want %d", m.copied(), bytes)
		}
	}
	return time.Since(began)
}

// finish waits until the move is verified, and returns its pause.
func (m *farMove) finish() time.Duration {
	move := m.WaitMove(m.id)
	if move.Phase != "done" || !move.Verified || move.BytesDone < int64(len(m.data)) {
		m.t.Fatalf("the move ended as %v", move)
	}
	return time.Duration(move.PauseUs) * time.Microsecond
}

// finishAtFullSpeed checks the rate of the copy once its windows have grown.
func (m *farMove) finishAtFullSpeed() {
	const startBytes = 10_000_000
	m.timeUntilCopied(200_000)
	start := m.timeUntilCopied(startBytes)
	rate := float64(len(m.data)-startBytes) / m.timeUntilCopied(len(m.data)).Seconds()
	pause := m.finish()
	m.t.Logf("%v for the first 10 MB, then %.1f MB/s; %d bytes sent; pause %v", start, rate/1e6, m.copied(), pause)
	if rate < 0.7*farMoveRate || m.copied() > len(m.data)*21/20 || pause > 2*farMoveRoundTrip {
		m.t.Error("want 70 % of the link's rate, each byte once, and a pause of at most two round trips")
	}
}

func TestAShardIsCopiedAtTheSpeedOfTheLink(t *testing.T) {
	for sourceLeader, leaders := range []string{"together", "apart"} {
		for _, load := range []string{"idle", "puts"} {
			t.Run(leaders+"/"+load, func(t *testing.T) {
				withFarMove(t, sourceLeader, 45_000_000, func(m *farMove) {
					defer forbidElections(m.t, m.Cluster)()
					if load == "puts" {
						defer m.startPuts(6 * farMoveRoundTrip)()
					}
					m.begin()
					m.finishAtFullSpeed()
				})
			})
		}
	}
}

func TestAMoveCatchesUpAtTheSpeedOfTheLink(t *testing.T) {
	withFarMove(t, 1, 600_000, func(m *farMove) {
		m.SetSetting("copy-rate", "64KiB")
		m.begin()
		m.timeUntilCopied(200_000)
		// These keys come before the position of the first copy, so they arrive as changes.
		m.tag, m.data = m.tag+"-", incompressible(45_000_000)
		shapeLinks(m.Cluster, 0, 0)
		m.write()
		shapeLinks(m.Cluster, farMoveRoundTrip, farMoveRate)
		m.sentBefore += m.copied()
		m.SetSetting("copy-rate", "1GiB")
		m.finishAtFullSpeed()
	})
}

// The target keeps up with these writers, but they fill more than the one page that a hand-off may carry.
func TestAFarMoveEndsBesideFastWriters(t *testing.T) {
	for sourceLeader := range 2 {
		withFarMove(t, sourceLeader, 2_000_000, func(m *farMove) {
			m.begin()
			m.timeUntilCopied(200_000)
			defer startCallers(m.t, 12, func(i int) error {
				return errorOnly(m.kv.Put(m.t.Context(), fmt.Sprint(m.tag, "w", i), m.data[i*farMoveValueBytes:][:farMoveValueBytes]))
			})()
			began := time.Now()
			pause := m.finish()
			m.t.Logf("the move took %v, with a pause of %v", time.Since(began), pause)
			if time.Since(began) > 15*time.Second || pause > 6*farMoveRoundTrip {
				m.t.Error("want at most 15 s, and six round trips")
			}
		})
	}
}

// Pages arrive twenty times as fast as the target's leader can replicate them.
func TestAFarMoveEndsIfTheLogOfTheTargetIsSlow(t *testing.T) {
	withFarMove(t, 1, 2_000_000, func(m *farMove) {
		for _, follower := range m.Nodes[1:] {
			m.Net.SetRateLimit(m.Nodes[0].Host, follower.Host, 10*mbit)
		}
		m.begin()
		m.timeUntilCopied(200_000)
		var keys atomic.Int64
		defer startCallers(m.t, 3, func(int) error {
			return errorOnly(m.kv.Put(m.t.Context(), fmt.Sprint(m.tag, "-", keys.Add(1)), incompressible(farMoveValueBytes)))
		})()
		began := time.Now()
		m.finish()
		m.t.Logf("the move took %v, beside %d puts", time.Since(began), keys.Load())
		if time.Since(began) > 30*time.Second {
			m.t.Error("want at most 30 s")
		}
	})
}

func TestAMoveSurvivesFaultsWithAFullWindow(t *testing.T) {
	for name, fail := range map[string]func(*farMove){
		"target killed": func(m *farMove) { m.Kill(0) },
		"source killed": func(m *farMove) { m.Kill(1) },
		"pages reset":   func(m *farMove) { m.Net.ResetBusiest(m.Nodes[1].Host, m.Nodes[0].Host) },
		"pages silent":  func(m *farMove) { m.Net.SilenceBusiest(m.Nodes[1].Host, m.Nodes[0].Host) },
		"chunks reset":  func(m *farMove) { m.Net.ResetBusiest(m.Nodes[0].Host, m.Nodes[2].Host) },
	} {
		t.Run(name, func(t *testing.T) {
			withFarMove(t, 1, 20_000_000, func(m *farMove) {
				defer m.startPuts(5 * time.Second)()
				m.begin()
				m.timeUntilCopied(6_000_000)
				began, check := time.Now(), forbidElections(m.t, m.Cluster)
				fail(m)
				m.finish()
				m.t.Logf("the move has ended %v after the fault", time.Since(began))
				if len(m.RunningNodes()) == len(m.Nodes) {
					check()
				}
			})
		})
	}
}

func TestAMoveFollowsALinkThatBecomesNarrow(t *testing.T) {
	for sourceLeader := range 2 {
		withFarMove(t, sourceLeader, 32_000_000, func(m *farMove) {
			defer forbidElections(m.t, m.Cluster)()
			defer m.startPuts(5 * time.Second)()
			m.begin()
			m.timeUntilCopied(6_000_000)
			shapeLinks(m.Cluster, farMoveRoundTrip, 10*mbit)
			took := m.timeUntilCopied(12_000_000)
			p90 := p90Of(m.t, func() error { return errorOnly(m.kv.Put(m.t.Context(), m.targetKey, nil)) })
			m.timeUntilCopied(len(m.data))
			pause := m.finish()
			m.t.Logf("%v for the next 6 MB; then the p90 of the target's puts is %v; pause %v", took, p90, pause)
			// A chunk takes a quarter of a second on this link.
			if took > 15*time.Second || p90 > time.Second/2 || pause > 3*farMoveRoundTrip {
				m.t.Error("want at most 15 s, puts that wait behind one chunk, and a pause of three round trips")
			}
		})
	}
}
