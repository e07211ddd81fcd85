package node

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strconv"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/flotilla-kv/flotilla/internal/base/tick"
	"github.com/flotilla-kv/flotilla/raft"
)

// Limits for comparing the nodes' clocks.
const (
	// clockBound is how far clocks may differ without a warning. The uncertainty of the readings is added to it.
	// Machines with a time service differ much less.
	clockBound = 500 * time.Millisecond
	// clockEvery is the time between two comparisons.
	clockEvery = 2 * time.Second
	// clockConfirmations is the number of consecutive comparisons that confirm a change.
	clockConfirmations = 2
)

// clockReading is how far a node's clock is ahead of this node's clock.
type clockReading struct {
	node   raft.NodeID
	offset time.Duration
	// uncertainty is the largest possible error of offset.
	uncertainty time.Duration
}

// wrongClocks maps each node whose clock is wrong to how far it is ahead of the others. If
// two clocks or two equal halves of the clocks differ, there is no way to tell which are
// wrong. The only key is then 0, which is no node, and its value is the gap between the two sides.
type wrongClocks map[raft.NodeID]time.Duration

// compareClocks compares the clocks of the nodes that are up, including this one.
func compareClocks(readings []clockReading) wrongClocks {
	wrong := make(wrongClocks)
	if len(readings) < 2 {
		return wrong
	}
	bound := clockBound
	for _, r := range readings {
		bound = max(bound, clockBound+r.uncertainty)
	}
	low, high := medians(readings)
	if high-low > bound {
		wrong[0] = high - low
		return wrong
	}
	for _, r := range readings {
		if distance := r.offset - min(max(r.offset, low), high); distance.Abs() > bound {
			wrong[r.node] = distance
		}
	}
	return wrong
}

// medians returns the lower and the upper median of at least one reading.
func medians(readings []clockReading) (low, high time.Duration) {
	sorted := slices.SortedFunc(slices.Values(readings), func(a, b clockReading) int { return cmp.Compare(a.offset, b.offset) })
	return sorted[(len(sorted)-1)/2].offset, sorted[len(sorted)/2].offset
}

// clockWatch remembers what was logged about each clock, so that it is logged once.
type clockWatch struct {
	// loggedWrong is true for each node whose clock was last logged as wrong.
	loggedWrong map[raft.NodeID]bool
	// contradictions counts the consecutive comparisons that contradict loggedWrong.
	contradictions map[raft.NodeID]int
}

func newClockWatch() *clockWatch {
	return &clockWatch{loggedWrong: make(map[raft.NodeID]bool), contradictions: make(map[raft.NodeID]int)}
}

// update handles the result of a comparison. It returns the nodes whose clocks have become wrong or right,
// which must be logged. It ignores nodes that are down.
func (w *clockWatch) update(readings []clockReading, wrong wrongClocks) (changed []raft.NodeID) {
	nodes := []raft.NodeID{0}
	if _, isSplit := wrong[0]; !isSplit && len(readings) > 1 { // Otherwise the comparison says nothing about single nodes.
		for _, r := range readings {
			nodes = append(nodes, r.node)
		}
	}
	for _, node := range nodes {
		if _, differs := wrong[node]; differs == w.loggedWrong[node] {
			delete(w.contradictions, node)
			continue
		}
		w.contradictions[node]++
		if w.contradictions[node] == clockConfirmations {
			delete(w.contradictions, node)
			w.loggedWrong[node] = !w.loggedWrong[node]
			changed = append(changed, node)
		}
	}
	return changed
}

// clockWarnings returns a warning if this node's clock is wrong. If it is unclear which
// clocks are wrong, only the node with the lowest ID warns.
func (n *Node) clockWarnings() []string {
	if jump := n.clock.jump(); jump != 0 {
		return []string{jumpWarning(jump)}
	}
	self, readings := n.clockReadings()
	if warning := clockWarning(self, readings); warning != "" {
		return []string{warning}
	}
	return nil
}

func clockWarning(self raft.NodeID, readings []clockReading) string {
	wrong := compareClocks(readings)
	gap, isSplit := wrong[0]
	ownOffset, differs := wrong[self]
	lowest := slices.MinFunc(append(readings, clockReading{node: self}), func(a, b clockReading) int { return cmp.Compare(a.node, b.node) })
	switch {
	case differs:
		return fmt.Sprintf("its clock is %s the clocks of the other nodes: check its time service", describeOffset(ownOffset))
	case !isSplit || lowest.node != self:
		return ""
	case len(readings) == 2:
		other := readings[0].node + readings[1].node - self
		return fmt.Sprintf("its clock and the clock of node %d differ by %s, and no third node is up to show which is wrong: check the time services of both", other, roundedText(gap))
	}
	return fmt.Sprintf("half of the nodes' clocks are %s the others: check the time services of all nodes", describeOffset(gap))
}

func describeOffset(offset time.Duration) string {
	if offset < 0 {
		return roundedText(-offset) + " behind"
	}
	return roundedText(offset) + " ahead of"
}

// roundedText rounds d, so that the text does not change with each comparison.
func roundedText(d time.Duration) string { return d.Round(100 * time.Millisecond).String() }

// clockReadings returns the readings of the nodes that are up, beginning with this one. Before the
// node has an identity, there are none.
func (n *Node) clockReadings() (self raft.NodeID, readings []clockReading) {
	id, known := n.ctrl.Identity()
	if !known {
		return 0, nil
	}
	readings = append(readings, clockReading{node: id.Node})
	for _, p := range n.transport.Peers() {
		peerMillis, isUp := n.transport.Clock(p.Node)
		ownMillis, hasStarted := n.transport.Clock(id.Node)
		if isUp && hasStarted {
			readings = append(readings, clockReading{p.Node, time.Duration(peerMillis-ownMillis) * time.Millisecond, max(p.RTT, 0)})
		}
	}
	return id.Node, readings
}

// followClocks compares the clocks of the nodes until ctx is done, and logs when one becomes wrong
// or right.
func (n *Node) followClocks(ctx context.Context) {
	watch, jump := newClockWatch(), time.Duration(0)
	ticker := tick.New(clockEvery)
	defer ticker.Stop()
	for {
		select {
		case <-ticker.C:
			ticker.ScheduleNext()
		case <-ctx.Done():
			return
		}
		self, readings := n.clockReadings()
		jump = n.followJump(jump, readings)
		wrong := compareClocks(readings)
		for _, node := range watch.update(readings, wrong) {
			offset, differs := wrong[node]
			n.logClock(node, node == self, differs, offset)
		}
	}
}

func (n *Node) logClock(node raft.NodeID, isSelf, differs bool, offset time.Duration) {
	switch {
	case node == 0 && differs:
		n.logger.Warn("the nodes' clocks differ, and no majority shows which are wrong: check the time services of all nodes", "by", roundedText(offset))
	case node == 0:
		n.logger.Info("most of the nodes' clocks agree again")
	case !differs:
		n.logger.Info("a node's clock agrees with the other nodes again", "of", node)
	case isSelf:
		n.logger.Warn("this node's clock differs from the other nodes: check its time service", "ahead", roundedText(offset))
	default:
		n.logger.Warn("a node's clock differs from the other nodes: check its time service", "of", node, "ahead", roundedText(offset))
	}
}

// clockCollector exports by how much each node's clock is ahead of the median.
type clockCollector struct {
	node *Node
	desc *prometheus.Desc
}

func newClockCollector(n *Node) *clockCollector {
	return &clockCollector{n, prometheus.NewDesc("flotilla_clock_offset_seconds",
		"How far a node's clock is ahead of the median of the nodes that are up, as seen by this node.", []string{"node"}, nil)}
}

// Describe implements prometheus.Collector.
func (c *clockCollector) Describe(descs chan<- *prometheus.Desc) { descs <- c.desc }

// Collect implements prometheus.Collector.
func (c *clockCollector) Collect(metrics chan<- prometheus.Metric) {
	_, readings := c.node.clockReadings()
	if len(readings) == 0 {
		return
	}
	low, _ := medians(readings)
	readings[0].offset += c.node.clock.jump() // Other nodes see a jump only if it lasts.
	for _, r := range readings {
		metrics <- prometheus.MustNewConstMetric(c.desc, prometheus.GaugeValue, (r.offset - low).Seconds(), strconv.FormatUint(uint64(r.node), 10))
	}
}
