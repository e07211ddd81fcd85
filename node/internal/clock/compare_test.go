package clock

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/raft"
)

// clocksAhead returns readings as node 1 would take them. The arguments say how far the clocks of nodes 1, 2 and so on
// are ahead of node 1's clock.
func clocksAhead(ahead ...time.Duration) (readings []clockReading) {
	for i, offset := range ahead {
		readings = append(readings, clockReading{node: raft.NodeID(i + 1), offset: offset})
	}
	return readings
}

func TestClocksThatDiffer(t *testing.T) {
	const s = time.Second
	for _, c := range []struct {
		name     string
		readings []clockReading
		want     wrongClocks
		// warnings lists the warning of each node.
		warnings string
	}{
		{"alone", clocksAhead(0), wrongClocks{}, `[""]`},
		{"all agree", clocksAhead(0, s/5, -s/5), wrongClocks{}, `["" "" ""]`},
		{"this node's clock is wrong", clocksAhead(0, 10*s, 10*s+s/10), wrongClocks{1: -10 * s},
			`["its clock is 10s behind the clocks of the other nodes: check its time service" "" ""]`},
		{"another is ahead", clocksAhead(0, 0, 10*s), wrongClocks{3: 10 * s},
			`["" "" "its clock is 10s ahead of the clocks of the other nodes: check its time service"]`},
		{"another is behind", clocksAhead(0, 0, -10*s), wrongClocks{3: -10 * s},
			`["" "" "its clock is 10s behind the clocks of the other nodes: check its time service"]`},
		{"two, or one of three is down", clocksAhead(0, -10*s), wrongClocks{0: 10 * s},
			`["its clock and the clock of node 2 differ by 10s, and no third node is up to show which is wrong: check the time services of both" ""]`},
		{"two halves", clocksAhead(0, 10*s, 0, 10*s), wrongClocks{0: 10 * s},
			`["half of the nodes' clocks are 10s ahead of the others: check the time services of all nodes" "" "" ""]`},
		{"one of four", clocksAhead(0, 10*s, 0, 0), wrongClocks{2: 10 * s},
			`["" "its clock is 10s ahead of the clocks of the other nodes: check its time service" "" ""]`},
		{"within the uncertainty of the round trip", []clockReading{{node: 1}, {node: 2}, {node: 3, offset: -s, uncertainty: s}}, wrongClocks{}, `["" "" ""]`},
	} {
		t.Run(c.name, func(t *testing.T) {
			if got := compareClocks(c.readings); fmt.Sprint(got) != fmt.Sprint(c.want) {
				t.Errorf("%v, want %v", got, c.want)
			}
			var warnings []string
			for _, r := range c.readings {
				warnings = append(warnings, clockWarning(r.node, c.readings, nil))
			}
			if got := fmt.Sprintf("%q", warnings); got != c.warnings {
				t.Errorf("the nodes say\n%s, want\n%s", got, c.warnings)
			}
		})
	}
}

// TestAWrongClockIsLoggedOnce checks that a clock is logged once when it becomes wrong and once
// when it becomes right, each time after two comparisons. Neither a node that is down nor
// an even split changes what was logged.
func TestAWrongClockIsLoggedOnce(t *testing.T) {
	w := newLoggedClocks()
	for i, step := range []struct {
		readings []clockReading
		// changed lists the nodes to log. Node 0 stands for an even split.
		changed []raft.NodeID
	}{
		{clocksAhead(0, 0, 0), nil},
		{clocksAhead(0, 0, time.Hour), nil},
		{clocksAhead(0, 0, 0), nil},
		{clocksAhead(0, 0, time.Hour), nil},
		{clocksAhead(0, 0, time.Hour), []raft.NodeID{3}},
		{clocksAhead(0, 0, time.Hour), nil},
		{clocksAhead(0, 0), nil}, // Node 3 is down.
		{clocksAhead(0), nil},
		{clocksAhead(0, time.Hour), nil},
		{clocksAhead(0, time.Hour), []raft.NodeID{0}},
		{clocksAhead(0, 0, 0), nil},
		{clocksAhead(0, 0, 0), []raft.NodeID{0, 3}},
		{clocksAhead(0, 0, 0), nil},
	} {
		if got := w.update(step.readings, compareClocks(step.readings)); !slices.Equal(got, step.changed) {
			t.Errorf("step %d: got changes of %v, want %v", i, got, step.changed)
		}
	}
}
