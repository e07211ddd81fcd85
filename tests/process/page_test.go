//go:build process && long

package process

import (
	"context"
	"fmt"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/tests/internal/processes"
)

const (
	// openPages is the number of web pages that are open at once.
	openPages = 50
	// costWindow is how long one measurement of CPU time takes.
	costWindow = 30 * time.Second
)

// TestPagesCost (make run NAME=load/beside) opens the web console of a lightly loaded cluster many times. In this file,
// a page is one open console. Each page must get the cluster's state, stay connected and keep getting changes. The CPU
// time that the pages cost depends on the machine, so the test only reports it.
func TestPagesCost(t *testing.T) {
	if *soak == 0 {
		t.Skip("SKIPPED: make run NAME=load/beside runs it")
	}
	t.Run("three processes", func(t *testing.T) {
		c := processes.Bootstrap(t, 3, cluster.Shape{})
		measurePagesCost(t, c.Redis(0), []string{c.HTTP(0), c.HTTP(1), c.HTTP(2)}, processesOf(c)...)
	})
	t.Run("10,000 groups and 65,536 shards", func(t *testing.T) {
		d := processes.NewDev(t, 3, cluster.Shape{Shards: 65536, Groups: 10000})
		d.StartAll()
		d.WaitReady(0) // The start alone takes over a minute, so it has its own deadline.
		d.Settle()
		pause(t.Context(), time.Minute) // let the leaders balance and the idle groups go to sleep
		measurePagesCost(t, d.Redis(0), []string{d.HTTP(0), d.HTTP(1), d.HTTP(2)}, d.Process(0))
	})
}

func measurePagesCost(t *testing.T, client *redis.Client, addrs []string, nodes ...*processes.Process) {
	ctx, stop := context.WithCancel(t.Context())
	var running sync.WaitGroup
	defer running.Wait()
	defer stop()
	running.Go(func() {
		for i := 0; pause(ctx, 10*time.Millisecond); i++ {
			client.Set(ctx, fmt.Sprint("key:", i%1000), i, 0)
		}
	})
	pause(ctx, 10*time.Second)
	cpuBefore := cpuDuring(t, nodes)
	var events [openPages]atomic.Int64
	for i := range openPages {
		running.Go(func() { readPage(ctx, t, addrs[i%len(addrs)], &events[i]) })
	}
	// waitForEvents waits until each page has got an event since the previous call.
	var eventsSeen [openPages]int64
	waitForEvents := func(what string) {
		for i := range openPages {
			wait.For(t, fmt.Sprintf("page %d gets %s", i, what), func() bool { return events[i].Load() > eventsSeen[i] })
			eventsSeen[i] = events[i].Load()
		}
	}
	waitForEvents("the state")
	cpuWithPages := cpuDuring(t, nodes)
	waitForEvents("a change")
	t.Logf("%d pages add %v of CPU a second to %v; the first page got %d events", openPages, cpuWithPages-cpuBefore, cpuBefore, eventsSeen[0])
}

// readPage reads the event stream of an open page, and counts the events. The stream must last until ctx ends.
func readPage(ctx context.Context, t *testing.T, addr string, events *atomic.Int64) {
	r, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+addr+"/console/live", nil)
	if err != nil {
		t.Error(err)
		return
	}
	response, err := http.DefaultClient.Do(r)
	if err != nil {
		t.Error(err)
		return
	}
	defer response.Body.Close()
	if response.StatusCode != http.StatusOK {
		t.Errorf("a page got the status %s, want 200", response.Status)
		return
	}
	for buffer := make([]byte, 64<<10); ; {
		n, err := response.Body.Read(buffer)
		events.Add(int64(strings.Count(string(buffer[:n]), "event: ")))
		if err != nil {
			if ctx.Err() == nil {
				t.Errorf("the stream of a page has ended: %v", err)
			}
			return
		}
	}
}

// cpuDuring returns the total CPU time that the nodes use per second.
func cpuDuring(t *testing.T, nodes []*processes.Process) time.Duration {
	t.Helper()
	before := cpuOfAll(t, nodes)
	pause(t.Context(), costWindow)
	return (cpuOfAll(t, nodes) - before) / time.Duration(costWindow.Seconds())
}

func cpuOfAll(t *testing.T, nodes []*processes.Process) (sum time.Duration) {
	t.Helper()
	for _, n := range nodes {
		sum += cpuOf(t, n)
	}
	return sum
}
