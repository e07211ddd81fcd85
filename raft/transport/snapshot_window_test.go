package transport

import (
	"context"
	"io"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/testkit/bubble"
	"github.com/flotilla-kv/flotilla/internal/testkit/memnet"
	"github.com/flotilla-kv/flotilla/raft"
)

func TestTheWindowOfASnapshotFollowsTheLink(t *testing.T) {
	const ms, chunkBytes, chunks = time.Millisecond, 512 << 10, 80
	for _, test := range []struct {
		name      string
		roundTrip time.Duration
		// The link's rate changes from firstRate to rate early in the transfer. All rates are in MB/s.
		firstRate, rate int
		limits          Limits
		// rateMin and aheadMax apply to the second half. aheadMax counts the chunks that would follow a pause.
		rateMin  float64
		aheadMax int
	}{
		{"60 ms", 60 * ms, 25, 25, Limits{}, 22, 7},
		{"150 ms", 150 * ms, 25, 25, Limits{}, 22, 16},
		{"1 Gbit", 60 * ms, 125, 125, Limits{}, 88, 16},
		{"near", ms, 25, 25, Limits{}, 22, 4},
		{"becomes narrow", 150 * ms, 25, 4, Limits{}, 3.5, 4},
		{"little memory", 150 * ms, 25, 25, Limits{AllQueuesBytes: 12 << 20}, 15, 6},
		{"fixed window", 150 * ms, 25, 25, Limits{SnapshotWindow: 2}, 5, 2},
		{"limited rate", 150 * ms, 25, 25, Limits{SnapshotBytesPerSecond: 5e6}, 4.5, 2},
	} {
		t.Run(test.name, func(t *testing.T) {
			bubble.Test(t, func(t *testing.T) {
				network := memnet.New()
				a, b := startOnNetwork(t, network, func(o *Options) { o.Limits = test.limits })
				network.SetDelay(hostA, hostB, test.roundTrip/2)
				network.SetDelay(hostB, hostA, test.roundTrip/2)
				network.SetRateLimit(hostA, hostB, test.firstRate*1e6)
				var half, end time.Time
				b.onSnapshot(func(_ context.Context, _ raft.NodeID, _ SnapshotHeader, next func() ([]byte, error)) error {
					for i := range chunks + 1 {
						if i == chunks/2 {
							half = time.Now()
						}
						_, _ = next() // The transfer fails unless all chunks were read.
					}
					end = time.Now()
					return nil
				})
				_, data := chunkSource(1, chunkBytes)
				sent, ahead := 0, 0
				err := a.SendSnapshot(t.Context(), 2, testHeader(), func() ([]byte, error) {
					switch sent++; {
					case sent > chunks:
						return nil, io.EOF
					case sent > chunks/2:
						ahead = max(ahead, sent-int(b.Stats().SnapshotBytesReceived/chunkBytes))
					case sent == chunks/4:
						network.SetRateLimit(hostA, hostB, test.rate*1e6)
					}
					return data, nil
				})
				rate := chunks / 2 * chunkBytes / 1e6 / end.Sub(half).Seconds()
				t.Logf("%.1f MB/s, %d chunks ahead", rate, ahead)
				if err != nil || rate < test.rateMin || ahead > test.aheadMax {
					t.Errorf("error %v; want at least %v MB/s, and at most %d chunks ahead", err, test.rateMin, test.aheadMax)
				}
			})
		})
	}
}

func TestAFailedSnapshotLeavesItsMemoryToOthers(t *testing.T) {
	onSlowLink(t, func(t *testing.T, _ *memnet.Network, a, b *testNode) {
		b.acceptSnapshots()
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		next, _ := chunkSource(8 /* count */, 100_000 /* size */)
		err := a.SendSnapshot(ctx, 2, testHeader(), next)
		if bytes := a.snapshotsOut.windowBytes.Load(); err == nil || bytes != 0 {
			t.Errorf("got the error %v, and windows of %d bytes; want a timeout and none", err, bytes)
		}
	})
}
