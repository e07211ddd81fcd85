//go:build browser

package browser

import (
	"context"
	"crypto/rand"
	"fmt"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/chromedp/chromedp"
	"github.com/redis/go-redis/v9"

	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/tests/internal/processes"
)

// keepCalling calls a function in the background, once in each period, until the result is called.
func keepCalling(t *testing.T, period time.Duration, call func(ctx context.Context, i int)) (stop func()) {
	ctx, cancel := context.WithCancel(t.Context())
	var caller sync.WaitGroup
	caller.Go(func() {
		// After a delay it catches up, so that the rate is right on a busy machine too.
		for i, began := 0, time.Now(); ctx.Err() == nil; i++ {
			call(ctx, i)
			time.Sleep(time.Until(began.Add(time.Duration(i) * period)))
		}
	})
	stop = func() { cancel(); caller.Wait() }
	t.Cleanup(stop)
	return stop
}

func (c openCluster) store(format string, keys int, value func() string) {
	c.t.Helper()
	pipe := c.Redis(0).Pipeline()
	for i := range keys {
		pipe.Set(c.t.Context(), fmt.Sprintf(format, i), value(), 0)
	}
	if _, err := pipe.Exec(c.t.Context()); err != nil {
		c.t.Fatal(err)
	}
}

func TestKeysAndRates(t *testing.T) {
	needBrowser(t)
	c := open(t, processes.BootstrapDev(t, 1, cluster.Shape{Shards: 256}))
	c.MustRun("put", "stock", "its-value")
	c.waitText("#feed", "Live")
	for _, key := range []string{"stock", "42", "missing key"} {
		shard, group := c.Locate(key)
		c.find(key)
		c.waitText("#why", "Key "+key, fmt.Sprintf("belongs to shard %d, whether it exists or not", shard), fmt.Sprintf("Group %d serves it, led by node1", group), "generation")
		c.wantNoText("#why", "its-value")
	}
	c.screenshot("key")

	client := c.Redis(0)
	stop := keepCalling(t, time.Second/40, func(ctx context.Context, i int) { client.Get(ctx, fmt.Sprint("key:", i%3000)) })
	c.waitTrue(`Math.abs([...document.querySelectorAll('#names p')].reduce((sum, p) => sum + Number(/([\d.]+)\/s/.exec(p.innerText)?.[1]), 0) - 40) < 4`)
	c.wantNoText("#hot", "No shard has requests")
	stop()

	other, name := c.RedisWith(redis.Options{Addr: c.RESP(0), DB: 3}), "a\u202eb"
	keepCalling(t, time.Millisecond, func(ctx context.Context, _ int) { other.Incr(ctx, name) })
	c.waitText("#hot li", `"a\u202eb" in database 3 100%`)
	shard := runJSON[[]struct{ Shard int }](c, "shard", "list", "--hot")[0].Shard
	c.waitText("#hot li", fmt.Sprintf("shard %d ", shard))
	c.find(`"a\u202eb"`)
	c.waitText("#why h2", `Key "a\u202eb"`)
	c.do(chromedp.Click(chromedp.CSS("#why summary")))
	c.waitText("#why", fmt.Sprintf("database 3: shard %d ", shard))
	c.wantNoText("body", "\u202e")
}

// TestTheFiguresOfAChangingCluster compares the page with the commands while a cluster is healthy, grows and is paused.
func TestTheFiguresOfAChangingCluster(t *testing.T) {
	needBrowser(t)
	c := open(t, processes.Bootstrap(t, 3, cluster.Shape{Shards: 64}))
	c.store("key:%d", 13_000, func() string { return strings.Repeat(rand.Text(), 40) })
	c.waitAgreement(true /* hasConfigGroup */)

	c.SetSetting("copy-rate", "64KiB")
	for range 3 {
		c.Start(c.AddNode())
	}
	c.waitText("#progress", " done, ")
	c.waitAgreement(true /* hasConfigGroup */)
	c.SetSetting("copy-rate", "default")
	c.MustRun("move", "wait", "--balanced")
	c.waitAgreement(true /* hasConfigGroup */)

	c.MustRun("move", "pause")
	c.MustRun("node", "drain", "n2")
	c.waitText("#health", "Moves are paused", "(n2) is being drained", "the drain waits until moves are resumed")
	c.find("n2")
	c.waitText("#why", "State: draining, paused.")
	c.waitAgreement(true /* hasConfigGroup */)
	c.screenshot("paused-drain")
	c.MustRun("move", "resume")
	c.waitText("#health", "(n2) is drained")
}

// TestAMoveHasOneProgress moves a shard that is far larger than its size on disk suggests.
func TestAMoveHasOneProgress(t *testing.T) {
	needBrowser(t)
	c := open(t, processes.Bootstrap(t, 3, cluster.Shape{Shards: 64}))
	c.store("{big}%d", 1000, func() string { return strings.Repeat("v", 1000) })
	c.SetSetting("copy-rate", "64KiB")
	c.waitText("#feed", "Live")
	js[int](c.tab, `window.bars = []; setInterval(() => {
		const [top, move] = ['#progress progress', '#moves .running progress'].map(bar => document.querySelector(bar)?.getAttribute('value'));
		if (top && move && /% of/.test(document.querySelector('#moves .running').innerText)) bars.push([Number(top), Number(move)]);
	}, 100)`)
	move := c.MoveShardOf("{big}")
	left := uint64(2 << 20)
	wait.For(t, "the end of the progress", func() bool {
		p := runJSON[statusJSON](c, "status").Progress
		if p != nil && p.LeftMs >= 0 {
			if p.LeftBytes > left || p.DoneBytes+p.LeftBytes < 1e6 {
				t.Errorf("the status says %q after %d bytes were left, want fewer, of 1 MB", p.Text, left)
			}
			left = p.LeftBytes
		}
		return p == nil && left < 1e6
	})
	c.WaitMove(move.Id)
	bars := js[[][2]int](c.tab, "bars")
	if len(bars) == 0 {
		t.Error("the page has never shown both bars")
	}
	for _, pair := range bars {
		if max(pair[0]-pair[1], pair[1]-pair[0]) > 10 { // The top can be a second older while the size is new.
			t.Fatalf("the top and the move have shown these percentages: %v", bars)
		}
	}
}

func TestABrokenCluster(t *testing.T) {
	needBrowser(t)
	c := open(t, processes.Bootstrap(t, 3, cluster.Shape{Shards: 64}))
	c.MustRun("put", "stock", "v")
	c.waitText("#summary", "all 3 nodes are up")
	c.find("n3")
	c.waitText("#why", "State: up", "has been up since")
	c.Kill(2)
	wait.For(t, "a new explanation", func() bool {
		text := c.text("#why")
		if hasAll(text, []string{"State: down", "has been up since"}) {
			t.Fatalf("the panel contradicts itself: %s", text)
		}
		return hasAll(text, []string{"State: down", "has been down since"})
	})

	c.Kill(1)
	c.waitText("#events", "As of", "the config group does not answer")
	c.waitAgreement(false /* hasConfigGroup */)
	wait.For(t, "a page that has never seen the events", func() bool {
		// The node forgets them when its last page is closed.
		c.do(chromedp.Navigate("http://"+c.HTTP(0)+"/healthz"), chromedp.Navigate("http://"+c.HTTP(0)+"/"))
		c.waitText("#events", "the config group does not answer.")
		return strings.Contains(c.text("#events"), "Unknown")
	})
	c.waitText("#summary", "n2 is down", "n3 is down")
	c.waitText("#moves", "Unknown: the config group does not answer.")
	c.waitText("#hot", "The load of 4 groups without a leader is unknown.")
	c.do(chromedp.Click(chromedp.CSS("#measure")))
	c.find("stock")
	c.waitText("#why", "It is not served", "has no quorum", "The reasons are unknown, because the config group does not answer.")
	c.waitText("#usage", "The usage is unknown")
	c.wantNoText("body", "serves it", "0 keys", "Every key", "Nothing yet", "none under way", "rpc error", "dial tcp", "No shard has requests")
	c.screenshot("broken")

	c.Start(1)
	c.waitText("#why", "serves it", "generation")
	c.waitTrue("!document.querySelector('.outdated')")

	c.Process(0).Signal(syscall.SIGSTOP)
	stopped := time.Now()
	c.waitText("#summary", "n1 does not answer, so the health of the cluster is unknown.")
	c.waitText("#feed", "Not connected")
	t.Logf("the page has noticed that its node hangs after %v", time.Since(stopped).Round(time.Second))
	if time.Since(stopped) > 20*time.Second {
		t.Error("the page has waited for its stream to fail")
	}
	c.screenshot("hangs")
	c.Process(0).Signal(syscall.SIGCONT)
	c.waitText("#feed", "Live")
	c.waitText("#summary", "n3 ", " down")
}
