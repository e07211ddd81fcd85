//go:build browser

package browser

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/chromedp/chromedp"
	"github.com/chromedp/chromedp/kb"

	"github.com/flotilla-kv/flotilla/internal/ops/console"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

func TestShardsRankByTheirCost(t *testing.T) {
	s := healthy()
	s.Loads[9] = console.Load{Reads: 2, TimedUs: 900_000}
	p := newSite(t, s).tab(1440, 1000)
	p.waitText("#map-says", "the hottest is shard 9")
	p.waitText("#hot li", "shard 9", "2 reads/s, 90% CPU")
}

func TestAHealthyCluster(t *testing.T) {
	p := newSite(t, healthy()).tab(1440, 1000)
	p.waitText("#summary", "All 4 groups serve")
	p.waitText("#feed", "Live")
	p.waitText("#map-says", "256 shards in 4 groups, the hottest is shard 7")
	p.waitText("#hot li", "shard 7", "group 3", "8.1K reads/s", "cart:{7781}:total")
	p.waitText("#moves", "none under way", "shard 7 group 2 → 3", "paused 2.1 ms", "group 2 had 2.4 times the load")
	p.waitText("#nodes", "all 5 are up", "310.0 GiB free")
	p.waitText("#rates", "reads 34.", "writes 8.")
	p.screenshot("light")
	p.useDarkMode()
	p.screenshot("dark")
}

// TestSixNodesFit shows the cluster of the README's tour.
func TestSixNodesFit(t *testing.T) {
	s := newSite(t, healthyOfSize(6 /* nodes */, 12 /* groups */, 256 /* shards */))
	for _, width := range []int64{1280, 1440, 1920} {
		p := s.tab(width, 1000)
		p.waitText("#nodes", "all 6 are up", "groups 2, 8")
		if hidden := js[float64](p, "(body => body.scrollHeight - body.clientHeight)(document.querySelector('#nodes .body'))"); hidden > 0 {
			t.Errorf("at a width of %d, %.0f pixels of the nodes need scrolling", width, hidden)
		}
	}
}

func TestADeadNode(t *testing.T) {
	s := newSite(t, healthy())
	p := s.tab(1440, 1000)
	p.waitText("#nodes", "all 5 are up")
	s.set(withDeadNode())
	p.waitText("#summary", "n3 has been down for 2 min")
	p.waitText("#problems", "Node 3 (n3, 10.0.0.3:7000) is down", "flotilla explain node n3", "another node failure may stop requests")
	p.waitText("#nodes tbody tr", "n3", "down for 2 min, replicas move in 3 min", "config group, groups 2, 3")
	p.waitText("#groups tbody", "replica missing", "n3 (no answer)")
	p.screenshot("dead-node")
}

func TestANodeInMaintenance(t *testing.T) {
	state := withDeadNode()
	node := state.Nodes[3]
	node.MaintenanceUntil = nowMs + (30 * time.Minute).Milliseconds()
	state.Nodes[3] = node
	newSite(t, state).tab(1440, 1000).waitText("#nodes tbody tr", "n3", "down, maintenance ends in 30 min")
}

func TestAGroupWithoutQuorum(t *testing.T) {
	s := newSite(t, healthy())
	p := s.tab(1440, 1000)
	p.waitText("#groups", "all serve")
	s.set(withoutQuorum())
	p.waitText("#summary", "Group 3 does not serve, the other 3 do")
	p.waitText("#names .broken", "group 3", "no quorum")
	p.waitText("#groups", "1 cannot serve")
	p.waitText("#groups tbody tr:nth-child(2)", "3", "no quorum")
	p.screenshot("no-quorum")
	p.useDarkMode()
	p.screenshot("no-quorum-dark")
}

func TestMoves(t *testing.T) {
	s := newSite(t, healthy())
	p := s.tab(1440, 1000)
	p.waitText("#moves-say", "none under way")
	s.set(withMoves())
	p.waitText("#moves li", "shard 31", "stuck: waits for room on the disk of n2", "flotilla explain shard 31")
	p.waitText("#moves li:nth-child(2)", "shard 40", "42% of 1.2 GiB copied")
	p.waitText("#map-says", "2 moving")
	p.waitText("#names", "← 40")
	p.screenshot("moves")
	p.do(chromedp.Click(chromedp.CSS("#moves [data-copy]")))
	p.waitText("#moves [data-copy]", "Copied")

	moved := withMoves()
	assignShard(moved, 40 /* shard */, 5 /* to */)
	move := moved.Moves[14]
	move.Phase, move.Percent, move.Pause, move.Verified, move.Ended = "done", 100, 1900, true, nowMs
	moved.Moves[14] = move
	moved.Queue.Text, moved.Queue.Shards.Running, moved.Queue.Copies = "1 shard: 1 running", 1, moved.Queue.Copies[1:]
	s.set(moved)
	p.waitText("#map-says", "1 moving")
	p.waitText("#moves .ended li", "shard 40", "just now", "moved, paused 1.9 ms, both copies had the same digest")
	p.waitText("#groups tbody tr:nth-child(6)", "5", "63")
}

// TestWhy checks the panel that explains a shard or a node, as flotilla explain does.
func TestWhy(t *testing.T) {
	p := newSite(t, healthy()).tab(1440, 1000)
	p.waitText("#feed", "Live")
	p.find("shard 7")
	p.waitText("#why", "Shard 7", "Group 3 serves it, led by n3", "Group 2 → 3, 3 min ago: group 2 had 2.4 times the load", "since config 9", "it had the lowest load", "flotilla explain shard 7")
	p.screenshot("why")
	p.do(chromedp.KeyEvent("\x1b"))
	if focus := js[string](p, "document.activeElement.id"); focus != "find" || !js[bool](p, "document.querySelector('#why').hidden") {
		t.Errorf("Escape leaves the focus at %q, want it to close the panel and return to the field", focus)
	}
	p.find("node 3")
	p.waitText("#why", "n3", "State: up. It leads 1 group and has 3 replicas.")
	p.find("shard 9")
	p.waitText("#why", "Shard 9", "The config group has no leader.")
}

// TestNamesAreText checks that key names and other untrusted texts cannot inject markup into the page.
func TestNamesAreText(t *testing.T) {
	s := healthy()
	names := []string{hostileName, "\u202egnirts", strings.Repeat("k", 128)}
	load := s.Loads[7]
	load.Keys = nil
	for _, name := range names {
		load.Keys = append(load.Keys, console.HotKey{Name: name, Share: 30})
	}
	s.Loads[7] = load
	s.Events[49] = console.Event{Time: nowMs, Kind: "clear", Subject: names[1], Reason: names[1], User: names[1]}
	s.Nodes[4] = console.Node{Name: names[1], Zone: names[1], State: "up"}
	s.Events[50] = console.Event{Time: nowMs, Kind: hostileName, Subject: hostileName, Reason: hostileName, Decision: 1}
	s.Health.Problems = []console.Problem{{Level: hostileName, Text: hostileName, Command: hostileName}}
	s.Nodes[2] = console.Node{Name: hostileName, Zone: hostileName, State: hostileName, HTTP: `"><script>alert(1)</script>`, Version: hostileName}
	p := newSite(t, s).tab(1440, 1000)
	p.waitText("#hot li", hostileName, `\u202egnirts`, names[2])
	p.waitText("#events li", hostileName)
	p.waitText("#nodes", hostileName)
	p.waitText("#problems", hostileName)
	p.wantNoText("body", "\u202e")
	if n := js[int](p, "document.querySelectorAll('img, script:not([src]), [onerror]').length"); n != 0 {
		t.Errorf("the page has %d elements that came from names", n)
	}
	if !js[bool](p, "document.documentElement.scrollWidth <= innerWidth") {
		t.Error("a long name makes the page wider than the window")
	}
	p.screenshot("names")
}

// TestPatches checks that a page that has applied patches shows the same as a freshly loaded page.
func TestPatches(t *testing.T) {
	s := newSite(t, healthy())
	patchedPage := s.tab(1440, 1000)
	patchedPage.waitText("#feed", "Live")
	for i, next := range []*console.State{withMoves(), withQueue(), withoutQuorum(), healthyOfSize(3 /* nodes */, 7 /* groups */, 64 /* shards */), withDeadNode()} {
		s.set(next)
		patchedPage.waitText("#summary", next.Health.Summary)
		freshPage := s.tab(1440, 1000)
		freshPage.waitText("#summary", next.Health.Summary)
		const text = "document.querySelector('main').innerText"
		if patchedText, freshText := js[string](patchedPage, text), js[string](freshPage, text); patchedText != freshText {
			t.Errorf("after change %d, the page that applied the patches reads\n%s\nand a new one\n%s", i, patchedText, freshText)
		}
	}
}

// TestTheNodeIsGone stops the node that serves the page. The page must say so, and reconnect when the node is back.
func TestTheNodeIsGone(t *testing.T) {
	began := time.Now()
	s := newSite(t, healthy())
	p := s.tab(1440, 1000)
	p.waitText("#feed", "Live")
	s.stop()
	p.waitText("#feed", "Not connected")
	p.waitText("#summary", "n1 does not answer, so the health of the cluster is unknown.")
	p.waitText("#nodes", "As of", "n1 does not answer")
	p.wantNoText("main", "are up")
	p.waitText("#lost", "as it was then", "Ask another node: n2 n3 n4 n5")
	notice, prefix := js[string](p, "document.querySelector('#lost').innerText"), "n1 has not answered since "
	if !strings.Contains(notice, prefix+began.Format("15:")) && !strings.Contains(notice, prefix+time.Now().Format("15:")) {
		t.Errorf("the page reads %q, want the time of day since which n1 has not answered", notice)
	}
	p.screenshot("lost")
	s.start()
	s.set(withDeadNode())
	p.waitText("#feed", "Live")
	p.waitText("#summary", "n3 has been down")
	if !js[bool](p, "document.querySelector('#lost').hidden") {
		t.Error("the page still says that the node is gone")
	}
}

// TestAHiddenPageCostsNothing checks that a page in a hidden tab closes its stream.
func TestAHiddenPageCostsNothing(t *testing.T) {
	s := newSite(t, healthy())
	p := s.tab(1440, 1000)
	p.waitText("#feed", "Live")
	hide := func(hidden bool) {
		js[bool](p, fmt.Sprintf("Object.defineProperty(document, 'hidden', {value: %v, configurable: true}), document.dispatchEvent(new Event('visibilitychange'))", hidden))
	}
	hide(true)
	wait.For(t, "the hidden page ends its stream", func() bool { return s.addStreams(0) == 0 })
	s.set(withDeadNode())
	hide(false)
	p.waitText("#summary", "n3 has been down")
}

func TestALargeCluster(t *testing.T) {
	large := healthyOfSize(60 /* nodes */, 10_000 /* groups */, 65_536 /* shards */)
	large.Groups[9000] = console.Group{Replicas: large.Groups[9000].Replicas, Shards: 6}
	s := newSite(t, large)
	p := s.tab(1440, 1000)
	p.waitText("#map-says", "65,536 shards in 10,000 groups")
	p.waitText("#groups", "1 cannot serve")
	p.waitText("#groups tbody tr:nth-child(2)", "9000", "no quorum")
	if rows := js[int](p, "document.querySelectorAll('#groups tr').length"); rows > 60 {
		t.Errorf("the list of groups has %d rows, want only those in view", rows)
	}
	p.screenshot("large")
	p.useDarkMode()
	p.screenshot("large-dark")
	js[float64](p, "document.querySelector('#groups .body').scrollTop = 1e9")
	p.waitText("#groups", "10001")
	p.do(chromedp.SendKeys(chromedp.CSS("#filter"), "4321"))
	p.waitText("#groups", "1 found", "4321")
}

func TestAPhone(t *testing.T) {
	p := newSite(t, withDeadNode()).tab(360, 780)
	p.waitText("#summary", "n3 has been down")
	if !js[bool](p, "document.documentElement.scrollWidth <= innerWidth") {
		t.Error("the page is wider than the phone")
	}
	p.screenshot("phone")
	for _, part := range []string{"map", "nodes", "groups", "events"} {
		js[any](p, fmt.Sprintf("document.querySelector('#%s').scrollIntoView() ?? 0", part))
		p.screenshot("phone-" + part)
	}
}

func TestAWallScreen(t *testing.T) {
	p := newSite(t, withMoves()).tab(1920, 1080)
	p.waitText("#problems", "waits for room on the disk of n2")
	p.screenshot("wall")
}

// TestTheMap checks that the pointer and the keyboard can select a shard on the map, and that a click opens its
// details.
func TestTheMap(t *testing.T) {
	p := newSite(t, healthy()).tab(1440, 1000)
	p.waitText("#feed", "Live")
	p.do(chromedp.Focus(chromedp.CSS("#cells")), chromedp.KeyEvent(kb.Home+kb.ArrowDown+kb.ArrowRight))
	p.waitText("#tip", "shard 28 in group 2, led by n2")
	p.do(chromedp.Click(chromedp.CSS("[name=colour][value=group]")))
	x, y := js[float64](p, "document.querySelector('#cells').getBoundingClientRect().x"), js[float64](p, "document.querySelector('#cells').getBoundingClientRect().y")
	p.do(chromedp.MouseEvent(chromedp.MouseMoved, x+285, y+35))
	p.waitText("#tip", "shard 7 in group 3, led by n3", "8.1K reads/s", "cart:{7781}:total 62%")
	p.screenshot("map")
	p.do(chromedp.MouseClickXY(x+285, y+35))
	p.waitText("#why h2", "Shard 7")
}

// TestANewCluster checks the page before any data group exists, when most of the state is missing.
func TestANewCluster(t *testing.T) {
	s := newSite(t, &console.State{NodeName: "n1", Now: nowMs, Health: console.Health{Level: "warning", Summary: "Waits for 2 more nodes."},
		Nodes: map[uint64]console.Node{1: {Name: "n1", State: "up", Leaders: -1, Replicas: -1}}, Groups: map[uint64]console.Group{1: {Quorum: true, Leader: 1}}})
	p := s.tab(1440, 1000)
	p.waitText("#summary", "Waits for 2 more nodes")
	p.waitText("#problems", "created when enough nodes are up")
	p.waitText("#map-says", "none yet")
	p.waitText("#hot", "No shard has requests")
	p.waitText("#rates", "reads unknown")
	s.set(healthy())
	p.waitText("#map-says", "256 shards in 4 groups")
}
