//go:build browser

package browser

import (
	"fmt"
	"maps"
	"testing"

	"github.com/chromedp/chromedp"

	"github.com/flotilla-kv/flotilla/internal/ops/console"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/tests/internal/processes"
)

// TestChartsFitTheirSamples checks that the lines fill the charts even if the cluster has only a short history, and that
// the labels of the time axis show how long it is.
func TestChartsFitTheirSamples(t *testing.T) {
	server := newSite(t, healthy())
	p := server.tab(1440, 1000)
	for _, c := range []struct {
		ageMs  int64
		labels string
	}{
		{10 * second, "10 s ago 5 s now"},
		{minute, "1 min ago 30 s now"},
		{130 * second, "3 min ago 90 s now"}, // the worst case for rounding up
		{25 * minute, "25 min ago 12.5 min now"},
		{60 * minute, "1 hour ago 30 min now"},
	} {
		server.set(withHistoryOf(c.ageMs))
		p.waitText("#latency", c.labels)
		if err := p.checkChartsFilled(); err != nil {
			t.Errorf("after %d s: %v", c.ageMs/second, err)
		}
	}
}

// TestThePointerFollowsTheSpan checks that the middle of a one-minute chart shows the sample from 30 seconds ago.
func TestThePointerFollowsTheSpan(t *testing.T) {
	state := withHistoryOf(minute)
	state.History[nowMs-30*second] = console.Sample{Reads: 777}
	p := newSite(t, state).tab(1440, 1000)
	p.waitText("#latency", "1 min ago")
	const floor = "document.querySelector('#rates .floor').getBoundingClientRect()"
	x, y := js[float64](p, floor+".x + "+floor+".width / 2"), js[float64](p, floor+".y - 10")
	p.do(chromedp.MouseEvent(chromedp.MouseMoved, x, y))
	p.waitText("#rates", "reads 777")
}

// TestTheTour opens the page of flotilla dev, as the walkthrough in the README does.
func TestTheTour(t *testing.T) {
	needBrowser(t)
	c := processes.BootstrapDev(t, 3, cluster.Shape{})
	p := (&site{t: t, addr: c.HTTP(0)}).tab(1440, 940)
	c.MustRun("shard", "move", "7", "3")
	c.MustRun("move", "wait")
	p.waitText("#moves", "shard 7", "moved")
	c.StartCommand("bench", "--duration", "10m", "--rate", "1000", "--reads", "80", "--keys", "300") // killed when the test ends
	wait.NoError(t, p.checkChartsFilled)
	p.screenshot("tour")
}

// withHistoryOf returns the healthy cluster with only the samples of the last ms milliseconds.
func withHistoryOf(ms int64) *console.State {
	s := healthy()
	maps.DeleteFunc(s.History, func(sampleTime int64, _ console.Sample) bool { return sampleTime < nowMs-ms })
	return s
}

// checkChartsFilled checks that each line spans between 70 % and 100 % of its chart's width.
func (p *tab) checkChartsFilled() error {
	p.t.Helper()
	for _, chart := range []string{"#rates", "#latency"} {
		const width = "document.querySelector('%s %s').getBBox().width"
		share := js[float64](p, fmt.Sprintf(width+" / "+width, chart, "path", chart, ".floor"))
		if share < 0.7 || share > 1.01 {
			return fmt.Errorf("the line of %s is %.0f %% as wide as the chart", chart, 100*share)
		}
	}
	return nil
}
