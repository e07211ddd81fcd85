package virtual

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/klauspost/compress/zstd"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/protocol/wire"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/nodetest"
	"github.com/flotilla-kv/flotilla/internal/testkit/sample"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

// zoneTraffic has the bytes that nodes have sent to other zones.
type zoneTraffic struct {
	// onLinks is the network's count, and exported is that of the metrics.
	onLinks, exported float64
	// sent and saved are the metrics of one kind.
	sent, saved float64
}

func zoneTrafficOf(c *nodetest.Cluster, kind string) (sum zoneTraffic) {
	for _, i := range c.RunningNodes() {
		from := c.Nodes[i]
		_, page := c.HTTPGet(i, "/metrics")
		for _, to := range c.Nodes {
			if to.Zone != from.Zone {
				sum.onLinks += float64(c.Net.SentBytes(from.Host, to.Host))
			}
		}
		for line := range strings.Lines(page) {
			var name, lineKind, zone string
			var value float64
			_, err := fmt.Sscanf(strings.Replace(line, "_bytes_total", " ", 1), "flotilla_peer_%s {kind=%q,peer_zone=%q} %g", &name, &lineKind, &zone, &value)
			switch {
			case err != nil || zone == "" || zone == from.Zone:
			case name == "sent":
				sum.exported += value
				if lineKind == kind {
					sum.sent += value
				}
			case lineKind == kind:
				sum.saved += value
			}
		}
	}
	return sum
}

// TestBytesBetweenZones counts the bytes that cross zones for each byte of JSON. Each limit is half of the figure without
// compression.
func TestBytesBetweenZones(t *testing.T) {
	t.Parallel()
	const values, valueBytes = 300, 10_000
	const dataBytes = values * valueBytes
	nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
		addInZones(c, "a", "b", "c")
		c.Bootstrap(3, cluster.Shape{Shards: shards, Groups: 2})
		c.Settle()
		// A move crosses zones only if the two groups have different leaders. Balancing brings that about.
		keys := keyOfEachGroup(c)
		leadersDiffer := func() bool { return c.LeaderOf(keys[0]) != c.LeaderOf(keys[1]) }
		wait.For(t, "the leaders are in different zones", leadersDiffer)
		c.SetSetting("balancing", "off")
		// In the function run, messages of the given kind must carry the data across zones, the given number of times.
		measure := func(what, kind string, copies, limit float64, run func()) {
			before := zoneTrafficOf(c, kind)
			run()
			time.Sleep(callInterval) // until the last follower has everything
			after := zoneTrafficOf(c, kind)
			onLinks, exported := (after.onLinks-before.onLinks)/dataBytes, (after.exported-before.exported)/dataBytes
			original := (after.sent + after.saved - before.sent - before.saved) / dataBytes
			t.Logf("%s: %.3f bytes for a byte; the metrics show %.3f, and %.3f of kind %s before compression", what, onLinks, exported, original, kind)
			if onLinks > limit || exported < 0.97*onLinks || exported > 1.01*onLinks || original < copies || original > 1.1*copies {
				t.Errorf("%s: want at most %v, nearly the same in the metrics, and about %v before compression", what, limit, copies)
			}
		}
		kv := c.Client()
		keyOf := func(i int) string { return fmt.Sprint("{orders}", i) }
		measure("puts", "raft", 2, 1.05, func() {
			for i := range values {
				_, err := kv.Put(t.Context(), keyOf(i), sample.JSON(i, valueBytes))
				mustSucceed(t, err)
			}
		})
		if !leadersDiffer() {
			t.Fatal("both leaders are in one zone")
		}
		measure("a move", "move", 1, 1.55, func() { c.WaitMove(c.MoveShardOf(keyOf(0)).Id) })

		leader := c.LeaderOf(keyOf(0))
		follower := (leader + 1) % 3
		addInZones(c, c.Nodes[follower].Zone)
		c.Start(3)
		c.WaitReady(3)
		measure("a new replica", "snapshot", 1, 0.52, func() {
			drain := &flotillav1.ChangeClusterRequest{Change: &flotillav1.ChangeClusterRequest_DrainNode{DrainNode: c.ID(follower)}}
			_, err := c.ClusterClient(leader).ChangeCluster(t.Context(), drain)
			mustSucceed(t, err)
			wait.For(t, "the snapshot is sent", func() bool {
				snapshots := zoneTrafficOf(c, "snapshot")
				return snapshots.sent+snapshots.saved > dataBytes
			})
		})
		c.Settle()
		atNewReplica := c.ClientInZone(c.Nodes[3].Zone)
		for i := range values {
			if item, err := atNewReplica.Get(t.Context(), keyOf(i)); err != nil || !bytes.Equal(item.Value, sample.JSON(i, valueBytes)) {
				t.Fatalf("%s has a wrong value, or the error %v", keyOf(i), err)
			}
		}
	})
}

// TestForwardedValuesAreCompressed uses a value that is large enough for the detour.
func TestForwardedValuesAreCompressed(t *testing.T) {
	t.Parallel()
	nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
		addInZones(c, "a", "b", "c")
		c.Bootstrap(3, cluster.Shape{Shards: shards, Groups: 1})
		c.Settle()
		s := &scenario{Cluster: c, t: t}
		redis := s.dial((c.LeaderOf("k") + 1) % 3)
		value := sample.JSON(1, 250_000)
		before := zoneTrafficOf(c, "request")
		s.mustDo(redis, fmt.Sprintf("*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$%d\r\n%s\r", len(value), value))
		if got := s.mustDo(redis, "GETDEL k"); got != string(value) {
			t.Errorf("got the value %.40v", got)
		}
		after := zoneTrafficOf(c, "request")
		// The request or the reply alone could not save that much.
		if saved := after.saved - before.saved; saved < float64(len(value)) {
			t.Errorf("compression has saved %v bytes of a request and a reply of %d each", saved, len(value))
		}
		if entries := zoneTrafficOf(c, "raft"); entries.saved < entries.sent {
			t.Errorf("compression has saved %v bytes of Raft messages, and left %v", entries.saved, entries.sent)
		}
	})
}

// TestOnlyNodesMayCompress matters because the requests of clients are admitted by their length.
func TestOnlyNodesMayCompress(t *testing.T) {
	t.Parallel()
	nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
		c.Bootstrap(1, cluster.Shape{Shards: shards, Groups: 1})
		request, err := proto.Marshal(&flotillav1.Request{Frame: make([]byte, 100_000)})
		mustSucceed(t, err)
		encoder, err := zstd.NewWriter(nil)
		mustSucceed(t, err)
		block := encoder.EncodeAll(request, nil)
		lengths := binary.BigEndian.AppendUint32(binary.BigEndian.AppendUint32([]byte{0}, uint32(len(request))), uint32(len(block)))
		for caller, options := range map[string][]grpc.DialOption{
			"node":                          wire.NodeDialOptions(),
			"client":                        nil,
			"client with the nodes' window": append(wire.NodeDialOptions(), grpc.WithUserAgent("client")),
		} {
			conn := c.ConnWithTLS(c.GRPC(0), nil, append(wire.DialOptions(), options...)...)
			err := conn.Invoke(t.Context(), flotillav1.KV_Do_FullMethodName, wire.Encoded{}.Append(lengths).Append(block), new(flotillav1.Response))
			if isDecoded := status.Code(err) != codes.Internal; isDecoded != (caller == "node") {
				t.Errorf("a %s got the error %v", caller, err)
			}
		}
	})
}
