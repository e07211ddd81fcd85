package client

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/testkit/loopback"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

func TestAnOutdatedMapIsRefreshedAtAnotherNode(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		f := newFakeCluster(t, 3)
		w := testMapWatch(t, Options{Servers: f.addrs(), Dialer: f.dialer()})
		if err := w.get(t.Context(), f.nodes[0].addr); err != nil {
			t.Fatal(err)
		}
		w.setWatched(f.nodes[0].addr)
		for _, addr := range w.otherAddrs() {
			if addr == f.nodes[0].addr {
				t.Fatal("the node that is watched would be asked again")
			}
		}
		w.Refresh(0)
		if w.takeRefreshRequest() {
			t.Fatal("a refresh is wanted, although the current map is newer than requested")
		}
		w.Refresh(1)
		if !w.takeRefreshRequest() {
			t.Fatal("no refresh is wanted after Refresh")
		}
		if w.takeRefreshRequest() {
			t.Fatal("one Refresh would cause two requests")
		}
	})
}

func TestTheWatchAndTheRefreshBringNewMaps(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		f := newFakeCluster(t, 2)
		c := f.client(Options{})
		if _, err := c.WaitMap(contextWithTimeout(t, 5*time.Second)); err != nil {
			t.Fatal(err)
		}
		f.withLock(func() { f.publish() })
		wait.For(t, "the watch brings revision 2", func() bool { return c.Map().Revision == 2 })
		// Change the map without notifying the watch.
		f.withLock(func() { f.revision++ })
		c.maps.Refresh(2)
		wait.For(t, "the refresh brings revision 3", func() bool { return c.Map().Revision == 3 })
	})
}

func TestAnotherClustersMapIsRefused(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		f := newFakeCluster(t, 1)
		w := testMapWatch(t, Options{Servers: f.addrs(), Dialer: f.dialer()})
		if err := w.get(t.Context(), f.nodes[0].addr); err != nil {
			t.Fatal(err)
		}
		otherMap := f.wireMap()
		otherMap.ClusterId, otherMap.Revision = "other", 99
		if _, err := w.update(w.version(), otherMap); !errors.Is(err, errOtherCluster) {
			t.Fatalf("the map of another cluster: got %v, want errOtherCluster", err)
		}
		invalidMap := f.wireMap()
		invalidMap.Revision, invalidMap.Shards = 99, invalidMap.Shards[:3]
		if _, err := w.update(w.version(), invalidMap); err == nil || w.Current().Revision != 1 {
			t.Fatalf("a map with three shards: got %v, want an error and the old map", err)
		}
	})
}

// A map arrives even if it takes longer than the initial timeouts.
func TestAMapOverASlowLink(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		f := newFakeCluster(t, 2)
		f.mapDelay = 150 * time.Millisecond
		w := testMapWatch(t, Options{Servers: f.addrs(), Dialer: f.dialer()})
		w.firstTimeout.initial, w.refreshTimeout.initial = 50*time.Millisecond, 50*time.Millisecond
		ctx, cancel := context.WithCancel(t.Context())
		ended := make(chan struct{})
		go func() {
			defer close(ended)
			w.run(ctx)
		}()
		wait.For(t, "the watch brings the first map", func() bool { return w.Current() != nil })
		// Change the map without notifying the watch.
		f.withLock(func() { f.revision++ })
		wait.For(t, "a refresh brings the next map", func() bool {
			w.Refresh(1)
			return w.Current().Revision == 2
		})
		cancel()
		<-ended
	})
}

func TestAClientAtTheRedisPort(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		port := loopback.Listen(t, loopback.AnyPort)
		go func() {
			for conn, err := port.Accept(); err == nil; conn, err = port.Accept() {
				io.WriteString(conn, "-ERR unknown command 'PRI'\r\n")
				io.Copy(io.Discard, conn)
				conn.Close()
			}
		}()
		c, err := New(Options{Servers: []string{port.Addr().String()}, Dialer: newFakeCluster(t, 1).dialer()})
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		if _, err := c.Get(contextWithTimeout(t, time.Second), "k"); err == nil || !strings.Contains(err.Error(), "Redis") {
			t.Errorf("got %v, want an error that mentions the Redis port", err)
		}
	})
}

func testMapWatch(t *testing.T, o Options) *mapWatch {
	o.Logger = slog.New(slog.DiscardHandler)
	dialer := newClusterDialer(o, nil)
	t.Cleanup(dialer.connector.Close)
	return newMapWatch(o, dialer)
}

func TestTheRunningNodeIsExpectedAtASharedAddress(t *testing.T) {
	up, down := shardmap.Node{ID: 3, Addr: "a:1", State: shardmap.NodeUp}, shardmap.Node{ID: 4, Addr: "a:1", State: shardmap.NodeDown}
	for _, nodes := range [][]shardmap.Node{{up, down}, {down, up}} {
		w := &mapWatch{current: &shardmap.Map{Nodes: nodes}}
		if got := w.target("a:1").Node; got != up.ID {
			t.Errorf("node %d is expected, want %d", got, up.ID)
		}
	}
}
