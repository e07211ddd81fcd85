package reach

import (
	"errors"
	"io"
	"sync/atomic"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/testkit/bubble"
	"github.com/flotilla-kv/flotilla/internal/testkit/memnet"
)

const thirdIP = "10.0.0.3"

func TestADeadNodeCausesFewRequestsForTunnels(t *testing.T) {
	for _, silent := range []bool{false, true} {
		bubble.Test(t, func(t *testing.T) {
			network := memnet.New()
			network.Host(firstIP)
			if silent {
				network.Cut(clientIP, firstIP)
			}
			var refusals atomic.Int64
			fakeNode{ip: secondIP, cluster: "ours", id: 2, refusals: &refusals}.serve(t, network)
			fakeNode{ip: thirdIP, cluster: "ours", id: 3, refusals: &refusals}.serve(t, network)
			dead := connTo(t, network, firstIP, 0 /* lookUpTime */, secondIP+":7000", thirdIP+":7000")
			dead.connector.history.prefer(secondIP + ":7000")
			// Node 2 is reached only through a server, so this client knows that it needs detours.
			relayed := dead.connector.Conn(Target{Addr: firstIP + ":7002", ClusterID: "ours", Node: 2}, "tests", nil)
			defer relayed.Close()
			if _, err := call(t, relayed, 1 /* calls */); err != nil {
				t.Fatal(err)
			}
			for began := time.Now(); time.Since(began) < time.Minute; time.Sleep(500 * time.Millisecond) {
				_, _ = call(t, dead, 1 /* calls */)
			}
			if n := refusals.Load(); n < 6 || n > 40 {
				t.Errorf("silent=%v: %d requests in a minute, want 6 to 40", silent, n)
			}
		})
	}
}

func TestASilentServerDoesNotDelayARefusal(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		network := memnet.New()
		network.Host(firstIP)
		fakeNode{ip: secondIP, cluster: "ours", id: 2}.serve(t, network)
		listen(t, network, thirdIP)
		for _, first := range []string{secondIP, thirdIP} {
			conn := connTo(t, network, firstIP, 0 /* lookUpTime */, secondIP+":7000", thirdIP+":7000")
			conn.connector.history.prefer(first + ":7000")
			if _, err := call(t, conn, 1 /* calls */); err == nil || errors.Is(err, errTimeout) {
				t.Errorf("%s is asked first: got %v, want a refusal", first, err)
			}
		}
	})
}

func TestPausesAreRandomAndGrow(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		var h history
		target := Target{Addr: firstIP, ClusterID: "ours", Node: 1}
		seen := make(map[time.Duration]bool)
		for range 10 {
			h.recordSuccess(target, false /* isDetour */)
			h.recordFailure(target)
			first := time.Until(h.lookup(target).detourAt)
			h.detourFailed(target, h.lookup(target).generation, errLost)
			second := time.Until(h.lookup(target).detourAt)
			if first < 2*time.Second || first > 4*time.Second || second < 4*time.Second || second > 8*time.Second {
				t.Errorf("the pauses are %v and %v, want 2 to 4 and 4 to 8 seconds", first, second)
			}
			seen[first] = true
		}
		if len(seen) == 1 {
			t.Error("the pause is always the same")
		}
	})
}

// watch begins a stream. The function that it returns reads the stream, and reports whether it was cut.
func watch(t *testing.T, conn *Conn) (wasCut func() bool) {
	stream, err := flotillav1.NewClusterClient(conn).WatchMap(t.Context(), new(flotillav1.WatchMapRequest))
	if err != nil {
		t.Fatal(err)
	}
	return func() bool {
		for err == nil {
			_, err = stream.Recv()
		}
		return !errors.Is(err, io.EOF)
	}
}

func TestLeavingADetourCutsOnlyResumableStreams(t *testing.T) {
	for _, resumable := range [][]string{nil, {flotillav1.Cluster_WatchMap_FullMethodName}} {
		bubble.Test(t, func(t *testing.T) {
			network := memnet.New()
			fakeNode{ip: secondIP, cluster: "ours"}.serve(t, network)
			conn := connTo(t, network, firstIP, 0 /* lookUpTime */, secondIP+":7000")
			conn.connector.options.ResumableMethods = resumable
			wasCut := watch(t, conn)
			detour, _, _ := conn.linkOrDialing()
			fakeNode{ip: firstIP, cluster: "ours"}.serve(t, network)
			if cut := wasCut(); cut != (resumable != nil) {
				t.Errorf("with the resumable methods %v: the stream was cut: %v; want only a resumable one cut", resumable, cut)
			}
			time.Sleep(2 * drainTime)
			if detour.isReady() {
				t.Error("the detour is still open after its last stream")
			}
		})
	}
}

// A call is meant for node 2, but node 1 has the address now. The call must fail, and a stream to node 1 must go on.
func TestACallForAnEarlierNodeLeavesStreamsAlone(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		network := memnet.New()
		fakeNode{ip: firstIP, cluster: "ours"}.serve(t, network)
		conn := connTo(t, network, firstIP, 0 /* lookUpTime */)
		wasCut := watch(t, conn)
		conn.SetTarget(Target{Addr: firstIP + ":7000", ClusterID: "ours", Node: 2})
		if _, err := call(t, conn, 1 /* calls */); err == nil {
			t.Error("the call has reached the wrong node")
		}
		if wasCut() {
			t.Error("the stream was cut")
		}
	})
}
