package virtual

import (
	"context"
	"crypto/rand"
	"io"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/testkit/nodetest"
)

// This file has what the tests of links with a limited rate share.

// mbit is a megabit a second, in bytes a second.
const mbit = 1_000_000 / 8

// shapeLinks gives each link between two nodes a round trip, and a rate in bytes a second.
func shapeLinks(c *nodetest.Cluster, roundTrip time.Duration, rate int) {
	for i, from := range c.Nodes {
		for j, to := range c.Nodes {
			if i != j {
				c.Net.SetDelay(from.Host, to.Host, roundTrip/2)
				c.Net.SetRateLimit(from.Host, to.Host, rate)
			}
		}
	}
}

// incompressible returns bytes that take their full size on any link.
func incompressible(count int) []byte {
	data := make([]byte, count)
	rand.Read(data)
	return data
}

// startBareStream sends bytes from one host to another as fast as their link allows, until stop is called.
func startBareStream(t *testing.T, c *nodetest.Cluster, from, to string) (stop func()) {
	listener, err := c.Net.Host(to).Listen(t.Context(), "tcp", ":0")
	mustSucceed(t, err)
	defer listener.Close()
	sender, err := c.Net.Host(from).DialContext(t.Context(), "tcp", listener.Addr().String())
	mustSucceed(t, err)
	receiver, err := listener.Accept()
	mustSucceed(t, err)
	var running sync.WaitGroup
	running.Go(func() { io.Copy(sender, rand.Reader) })
	running.Go(func() { io.Copy(io.Discard, receiver) })
	return func() {
		sender.Close()
		receiver.Close()
		running.Wait()
	}
}

// startCallers makes some callers repeat a call, which must not fail. The function stop lets each finish its call.
func startCallers(t *testing.T, callers int, call func(caller int) error) (stop func()) {
	ctx, cancel := context.WithCancel(t.Context())
	var running sync.WaitGroup
	for i := range callers {
		running.Go(func() {
			for ctx.Err() == nil {
				if err := call(i); err != nil {
					t.Errorf("caller %d: %v", i, err)
					return
				}
			}
		})
	}
	stop = func() {
		cancel()
		running.Wait()
	}
	t.Cleanup(stop)
	return stop
}

// p90Of returns the time within which nine of ten calls end.
func p90Of(t *testing.T, call func() error) time.Duration {
	t.Helper()
	times := make([]time.Duration, 30)
	for i := range times {
		began := time.Now()
		mustSucceed(t, call())
		times[i] = time.Since(began)
		time.Sleep(10 * time.Millisecond)
	}
	slices.Sort(times)
	return times[len(times)*9/10-1]
}

// forbidElections returns a function that fails the test if a running node has seen a leader change since this call.
func forbidElections(t *testing.T, c *nodetest.Cluster) (check func()) {
	count := func() (changes float64) {
		for _, i := range c.RunningNodes() {
			changes += c.Metric(i, "flotilla_leader_changes_total")
		}
		return changes
	}
	before := count()
	return func() {
		t.Helper()
		if changes := count() - before; changes != 0 {
			t.Errorf("the nodes have seen %v changes of leaders, want none", changes)
		}
	}
}
