package transport

import (
	"context"
	"errors"
	"net"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/testkit/bubble"
	"github.com/flotilla-kv/flotilla/internal/testkit/memnet"
	"github.com/flotilla-kv/flotilla/raft"
)

// detourLab has two nodes. The first sends to the second at 1 MB/s.
type detourLab struct {
	*testing.T
	network *memnet.Network
	a, b    *testNode
	// refusesDials makes further connections fail.
	refusesDials atomic.Bool
}

func inDetourLab(t *testing.T, limits Limits, test func(*detourLab)) {
	bubble.Test(t, func(t *testing.T) {
		l := &detourLab{T: t, network: memnet.New()}
		l.network.SetRateLimit(hostA, hostB, 1e6)
		l.a, l.b = startOnNetwork(t, l.network, func(o *Options) {
			o.Limits = limits
			dial := o.Dial
			o.Dial = func(ctx context.Context, addr string) (net.Conn, error) {
				if l.refusesDials.Load() {
					return nil, errors.New("too many open files")
				}
				return dial(ctx, addr)
			}
		})
		test(l)
		if l.a.eventLine() != "up 2/1" || l.b.eventLine() != "up 1/1" {
			t.Errorf("events: %q and %q, want no node down", l.a.eventLine(), l.b.eventLine())
		}
	})
}

func (l *detourLab) send(group raft.GroupID, index raft.Index, bytes int) {
	l.a.Send(2, []raft.Message{{Group: group, From: 1, To: 2, Term: 1, Body: &raft.AppendEntries{PrevLogIndex: index - 1, PrevLogTerm: 1,
		Entries: []raft.Entry{{Index: index, Term: 1, Kind: raft.EntryCommand, Data: make([]byte, bytes)}}}}})
}

// wantAfter sends heartbeats for some time, and then checks the indexes of all entries that have arrived.
func (l *detourLab) wantAfter(d time.Duration, want ...raft.Index) {
	l.Helper()
	for end := time.Now().Add(d); time.Now().Before(end); time.Sleep(50 * time.Millisecond) {
		l.a.Send(2, []raft.Message{{Group: 2, From: 1, To: 2, Term: 1, Body: &raft.AppendEntries{}}})
	}
	var got []raft.Index
	for _, m := range l.b.messagesFrom(1) {
		for _, e := range m.Body.(*raft.AppendEntries).Entries {
			got = append(got, e.Index)
		}
	}
	if !slices.Equal(got, want) {
		l.Fatalf("the entries %v have arrived, want %v", got, want)
	}
}

// The large entry takes longer than a silent detour may.
func TestSmallEntriesAndPingsPassALargeEntry(t *testing.T) {
	inDetourLab(t, Limits{}, func(l *detourLab) {
		l.send(2, 1, 3e6)
		l.send(2, 2, 10)
		l.send(3, 100, 10)
		l.wantAfter(50*time.Millisecond, 100)
		l.wantAfter(2*time.Second, 100)
		if peer, _ := l.a.Liveness(2); time.Since(peer.ProvenAt) > 250*time.Millisecond {
			l.Errorf("the last confirmed ping was sent %v ago", time.Since(peer.ProvenAt))
		}
		l.wantAfter(1200*time.Millisecond, 100, 1, 2)
	})
}

func TestAFailedDetourIsReplaced(t *testing.T) {
	for name, fail := range map[string]func(*memnet.Network, string, string) bool{
		"reset": (*memnet.Network).ResetBusiest, "silent": (*memnet.Network).SilenceBusiest,
	} {
		t.Run(name, func(t *testing.T) {
			inDetourLab(t, Limits{}, func(l *detourLab) {
				for range 2 {
					l.send(2, 1, 5e6) // It fills the socket's buffer.
					l.wantAfter(200 * time.Millisecond)
					fail(l.network, hostA, hostB)
					l.wantAfter(2500 * time.Millisecond)
				}
				l.send(2, 1, 500_000)
				l.send(3, 100, 10)
				l.wantAfter(detourPause+time.Second, 1, 100)
				l.send(2, 2, 500_000)
				l.send(3, 101, 10)
				l.wantAfter(time.Second, 1, 100, 101, 2)
			})
		})
	}
}

func TestLargeEntriesArriveIfNoDetourOpens(t *testing.T) {
	inDetourLab(t, Limits{}, func(l *detourLab) {
		l.refusesDials.Store(true)
		for range 2 {
			l.send(2, 1, 500_000)
			l.wantAfter(200 * time.Millisecond)
		}
		l.send(2, 1, 500_000)
		l.wantAfter(3*detourPause, 1)
		l.send(2, 2, 500_000)
		l.wantAfter(time.Second, 1, 2)
		if broken := l.a.Stats().StreamsBroken; broken != 2 {
			l.Errorf("%d streams have broken, want only the first two", broken)
		}
	})
}

func TestTheQueueOfADetourDropsNewMessages(t *testing.T) {
	inDetourLab(t, Limits{QueueBytes: 320_000}, func(l *detourLab) {
		// All are sent while the detour connects.
		for i := range raft.Index(4) {
			l.send(2, i+1, 100_000)
			time.Sleep(time.Microsecond)
		}
		l.send(3, 100, 200_000)
		l.send(4, 200, 100_000)
		if queued := l.a.Peers()[0].QueueBytes; queued < 200_000 {
			l.Errorf("%d bytes are queued, want two large entries", queued)
		}
		l.wantAfter(time.Second, 1, 2, 100)
	})
}

func TestAReceiverHoldsOnlyAQueueOfMessages(t *testing.T) {
	inDetourLab(t, Limits{QueueBytes: 10_000}, func(l *detourLab) {
		l.send(2, 1, 500_000)
		time.Sleep(time.Microsecond) // The queue has no room for a heartbeat beside it.
		for i := range raft.Index(4) {
			l.wantAfter(50 * time.Millisecond)
			l.send(2, i+2, 2500)
		}
		l.wantAfter(time.Second)
		l.send(2, 1, 500_000)
		time.Sleep(time.Second)
		l.wantAfter(0, 1)
	})
}
