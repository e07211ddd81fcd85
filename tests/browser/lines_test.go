//go:build browser

package browser

import (
	"fmt"
	"maps"
	"strings"
	"testing"

	"github.com/chromedp/chromedp"

	"github.com/flotilla-kv/flotilla/internal/ops/console"
)

// withLongNames returns a cluster with realistically long texts, in which nodes are named after their hosts.
func withLongNames() *console.State {
	s := withDeadNode()
	hostName := func(i uint64) string {
		return fmt.Sprintf("storage-%d-eu-central-1%c-rack-17.production.example.internal", i, 'a'+i%3)
	}
	s.NodeName, s.Version = hostName(1), "0.3.0-dev+2c6c574d1f0e"
	s.Health.Summary = strings.ReplaceAll(s.Health.Summary, "n3", hostName(3))
	s.Health.Problems = []console.Problem{
		{Level: "warning", Text: hostName(3) + " has been down for 2 min, its replicas move in 3 min", Command: "flotilla explain node " + hostName(3), Node: 3},
		{Level: "warning", Text: "Groups 1-3 have 2 of 3 copies, and another node failure may stop requests: start node 3 (" + hostName(3) + ") again, or wait until other nodes have the copies", Command: "flotilla status"},
		{Level: "warning", Text: "The move of shard 31 to group 2 has been under way for 6 min and waits for room on the disk of " + hostName(2), Command: "flotilla explain shard 31", Move: 15}}
	for id, n := range s.Nodes {
		n.Name, n.Zone, n.HTTP = hostName(id), "eu-central-1"+n.Zone, hostName(id)+":7003"
		s.Nodes[id] = n
	}
	for id, g := range s.Groups {
		for i := range g.Replicas {
			if g.Replicas[i].Node != g.Leader && g.Replicas[i].Lag == 0 {
				g.Replicas[i].Lag = 1_234_567
			}
		}
		s.Groups[id] = g
	}
	s.Moves = maps.Clone(withMoves().Moves)
	s.Queue = withMoves().Queue
	s.Queue.Pause = console.Hold{Since: nowMs, User: "operator-on-call"}
	stuck := s.Moves[15]
	stuck.Waiting, stuck.Reason = "room on the disk of "+hostName(2), "group 5 had 2.4 times the load of group 2, and "+hostName(5)+" has a slow disk"
	s.Moves[15] = stuck
	s.Events[50] = console.Event{Time: nowMs, Kind: "set-node-state", Subject: "node 3", Name: hostName(3), Decision: 14,
		Reason: "down: no message from node 3 (" + hostName(3) + ") for 5s; the group is at epoch 7 with 1@" + hostName(1) + " 2@" + hostName(2)}
	load := s.Loads[7]
	load.Keys = []console.HotKey{{Name: "tenant:0192837465:orders:{customer-7781-4411}:cart:total-with-tax:2026-12-22T10:00", Share: 62, Type: "string", Size: 12}}
	s.Loads[7] = load
	return s
}

// truncatedElementsScript is a script that lists the elements whose text is truncated or needs horizontal scrolling.
const truncatedElementsScript = `[...document.querySelectorAll('body *')].filter(e => {
	const style = getComputedStyle(e);
	return e.checkVisibility() && !e.matches('.unseen, .skip, #cells, canvas, svg *, input') && !e.closest('.unseen') &&
		style.overflowX !== 'visible' && e.scrollWidth > e.clientWidth + 1 && e.clientWidth > 0;
}).map(e => (e.closest('[id]')?.id ?? '') + ' ' + e.nodeName + '.' + e.className + ': ' + e.innerText.slice(0, 80)).join('\n')`

// TestLinesAreWhole checks that no line is truncated, on a laptop or on a phone.
func TestLinesAreWhole(t *testing.T) {
	for _, size := range [][2]int64{{1280, 800}, {390, 844}} {
		t.Run(fmt.Sprint(size[0]), func(t *testing.T) {
			p := newSite(t, withLongNames()).tab(size[0], size[1])
			p.waitText("#summary", "survives no further node failure")
			p.waitText("#events", "no message from node 3")
			checkNotCut := func(view string) {
				t.Helper()
				if truncated := js[string](p, truncatedElementsScript); truncated != "" {
					t.Errorf("%s: these lines are cut:\n%s", view, truncated)
				}
				if !js[bool](p, "document.documentElement.scrollWidth <= innerWidth") {
					t.Errorf("%s: the page is wider than the window", view)
				}
			}
			checkNotCut("the page")
			for _, part := range []string{"health", "map", "hot", "replicas", "nodes", "moves", "groups", "events"} {
				js[any](p, fmt.Sprintf("document.querySelector('#%s').scrollIntoView() ?? 0", part))
				p.screenshot(fmt.Sprintf("lines-%d-%s", size[0], part))
			}
			for _, query := range []string{"shard 7", "node " + withLongNames().Nodes[3].Name, "group 2"} {
				p.find(query)
				p.waitText("#why", "it had the lowest load")
				checkNotCut("why " + query)
				p.screenshot(fmt.Sprintf("lines-%d-why-%.4s", size[0], query))
				p.do(chromedp.KeyEvent("\x1b"))
			}
		})
	}
}
