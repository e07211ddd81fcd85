//go:build browser

package browser

import (
	"fmt"
	"testing"
	"time"

	"github.com/chromedp/cdproto/input"
	"github.com/chromedp/chromedp"
	"github.com/chromedp/chromedp/kb"

	"github.com/flotilla-kv/flotilla/internal/ops/console"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

// TestThePageScrollsOverItsPanels turns the wheel, swipes and presses a key over each panel that is scrolled to its end.
func TestThePageScrollsOverItsPanels(t *testing.T) {
	s := newSite(t, withMoves())
	corner := func(p *tab, body string) (x, y float64) {
		at := js[[]float64](p, "(box => [box.x + 20, box.y + 10])("+body+".getBoundingClientRect())")
		return at[0], at[1]
	}
	turnWheel := func(p *tab, body string) {
		x, y := corner(p, body)
		call(p, input.DispatchMouseEvent, input.DispatchMouseEventParams{Type: "mouseWheel", X: x, Y: y, DeltaX: 0.01 /* 0 would be omitted */, DeltaY: 100})
	}
	swipe := func(p *tab, body string) {
		x, y := corner(p, body)
		for i, step := range []input.DispatchTouchEventType{"touchStart", "touchMove", "touchMove", "touchMove"} {
			call(p, input.DispatchTouchEvent, input.DispatchTouchEventParams{Type: step, TouchPoints: []*input.TouchPoint{{X: x, Y: y - 40*float64(i)}}})
		}
		call(p, input.DispatchTouchEvent, input.DispatchTouchEventParams{Type: "touchCancel", TouchPoints: []*input.TouchPoint{}})
	}
	pressKey := func(p *tab, body string) {
		js[any](p, body+".focus({preventScroll: true}) ?? 0")
		p.do(chromedp.KeyEvent(kb.ArrowDown))
	}
	laptop := func() *tab { return s.tab(1440, 600) }
	for _, way := range []struct {
		open   func() *tab
		scroll func(p *tab, body string)
	}{{laptop, turnWheel}, {s.phone, swipe}, {laptop, pressKey}} {
		p := way.open()
		p.waitText("#moves", "shard 40")
		for _, panel := range []string{"hot", "replicas", "nodes", "moves"} {
			body := fmt.Sprintf("document.querySelector('#%s .body')", panel)
			before := js[float64](p, fmt.Sprintf("(body => (body.scrollTop = 1e6, scrollBy(0, body.getBoundingClientRect().y - 300), scrollY))(%s)", body))
			p.waitFrames()
			wait.For(t, "the page scrolls over "+panel, func() bool {
				way.scroll(p, body)
				time.Sleep(600 * time.Millisecond) // Until then, a wheel stays with the panel whose last fraction of a pixel it has scrolled.
				return js[float64](p, "scrollY") > before+20
			})
		}
	}
}

func TestFindTellsNamesFromNumbers(t *testing.T) {
	s := healthy()
	for i, name := range []string{"node3", "node-2", "node1", "5", "Node1"} {
		n := s.Nodes[uint64(i+1)]
		n.Name = name
		s.Nodes[uint64(i+1)] = n
	}
	p := newSite(t, s).tab(1440, 1000)
	p.waitText("#feed", "Live")
	for text, want := range map[string]string{"node3": "node 1", "node-2": "node 2", "node1": "node 3", "Node1": "node 5", "node node3": "node 1",
		"Node 3": "node 3", "node 5": "node 4", "group 2": "group 2", "shard 0": "shard 0"} {
		p.find(text)
		p.waitText("#why", "flotilla explain "+want)
		if covering := js[string](p, "(box => document.elementFromPoint(box.right - 2, box.y + 2).id)(document.querySelector('#find').getBoundingClientRect())"); covering != "find" {
			t.Errorf("%q covers Find", covering)
		}
		p.do(chromedp.KeyEvent(kb.Escape))
	}
	for text, want := range map[string]string{"node 9": "No such node", "shard 256": "No such shard", "group x": "No such group"} {
		p.find(text)
		p.waitText("#found", want)
	}
}

func TestTheFilterOfGroups(t *testing.T) {
	p := newSite(t, withoutQuorum()).tab(1440, 1000)
	p.waitText("#groups", "1 cannot serve")
	for text, want := range map[string]string{"node 2": "1,2,5", "n2": "1,2,5", "node n2 group 5": "5", "2": "2", "group 2": "2", "no quorum": "3", "node 9": ""} {
		js[any](p, "document.querySelector('#filter').value = ''")
		p.do(chromedp.SendKeys(chromedp.CSS("#filter"), text))
		if got := js[string](p, "[...document.querySelectorAll('#groups tbody th')].map(cell => cell.innerText).sort().join()"); got != want {
			t.Errorf("%q shows the groups %q, want %q", text, got, want)
		}
	}
}

func TestThePanelOnAPhone(t *testing.T) {
	p := newSite(t, healthy()).phone()
	p.waitText("#feed", "Live")
	const isClosed = "document.querySelector('#why').hidden && !history.state?.panel"
	pages := js[int](p, "history.length")
	for _, leave := range []func(){
		func() { js[any](p, "history.back() ?? 0") },
		func() { p.do(chromedp.Click(chromedp.CSS("#why .close"))) },
		func() { p.do(chromedp.KeyEvent(kb.Escape)) },
		func() { p.do(chromedp.Reload()); p.waitText("#feed", "Live") },
	} {
		p.find("shard 7")
		p.waitText("#why", "since config 9")
		for range 8 {
			p.do(chromedp.KeyEvent(kb.Tab))
			if js[bool](p, "document.activeElement !== document.body && !document.activeElement.closest('#why')") {
				t.Fatalf("Tab reaches %s behind the panel", js[string](p, "document.activeElement.outerHTML"))
			}
		}
		leave()
		p.waitTrue(isClosed)
	}
	if got := js[int](p, "history.length"); got != pages+1 {
		t.Errorf("the panels have added %d entries to the history, want 1", got-pages)
	}
}

func TestSmallWords(t *testing.T) {
	s := healthy()
	s.Moves[20] = console.Move{Shard: 1, From: 2, To: 3, Phase: "cancelled", Ended: nowMs}
	s.Events[50] = console.Event{Time: nowMs, Kind: "birth", Subject: "group 5"}
	s.Loads[7].Keys[0].Size = 1
	p := newSite(t, s).tab(1440, 1000)
	p.waitText("#events li", "group 5 is being created")
	p.waitText("#hot li", "string, 1 B")
	p.waitTrue("document.querySelector('#moves li.cancelled .sign').ariaLabel === 'Cancelled'")

	p = newSite(t, &console.State{NodeName: "n1", Now: nowMs, Health: console.Health{Level: "problem", Summary: "This node cannot tell"},
		Outdated: console.Outdated{Status: console.Never, Queue: console.Never, Events: console.Never}}).tab(1440, 1000)
	p.waitText("#nodes", "Unknown: the cluster does not answer.")
	p.wantNoText("main", "are up", "none yet", "Nothing", "No shard", "none under way", "are created")
}
