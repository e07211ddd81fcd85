package inspectcmd

import (
	"bytes"
	"fmt"
	"strings"
	"testing"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
)

// TestEventsAreGrouped checks that a decision that moves many shards is shown as one line, with the number of shards
// and the outcomes of their moves.
func TestEventsAreGrouped(t *testing.T) {
	var events []*flotillav1.Event
	add := func(decision, operation uint64, kind, subject, reason string) {
		events = append(events, &flotillav1.Event{Id: uint64(len(events) + 1), Decision: decision, Operation: operation, Kind: kind, Subject: subject, Reason: reason})
	}
	add(1, 0, "add-group", "group 6", "an operator adds 1 groups: replicas 1@1")
	for i := range uint64(5) {
		add(2, 10+i, "move", fmt.Sprint("shard ", i), fmt.Sprintf("move %d from group %d to group 6: config 2: an operator adds 1 groups", i, i))
	}
	add(2, 10, "move-served", "shard 0", "move 0: pause 1 us")
	add(0, 0, "register", "node 4", "joined")
	for i := range uint64(3) {
		add(2, 10+i, "move-done", fmt.Sprint("shard ", i), "move: pause 1 us")
	}
	add(2, 14, "move-cancelled", "shard 4", "an operator")
	add(0, 0, "register", "node 5", "joined")
	events[1].User = "ops"

	var out, stderr bytes.Buffer
	if err := printEventGroups(&out, &stderr, groupEvents(events), 3 /* limit */); err != nil {
		t.Fatal(err)
	}
	want := []string{
		"ID TIME DECISION KIND SUBJECT OUTCOME USER REASON",
		"8 - register node 4 - - joined",
		"12 2 move 5 shards 3 done, 1 cancelled, 1 under way ops config 2: an operator adds 1 groups; cancelled: an operator",
		"13 - register node 5 - - joined",
	}
	var got []string
	for line := range strings.Lines(out.String()) {
		got = append(got, strings.Join(strings.Fields(line), " "))
	}
	if strings.Join(got, "\n") != strings.Join(want, "\n") {
		t.Errorf("got\n%s\nwant %q", &out, want)
	}
	if !strings.Contains(stderr.String(), "1 older lines are not shown; see --limit") {
		t.Errorf("got %q on stderr, want a note about older lines", &stderr)
	}
	// The start events may no longer be kept.
	if steps := groupEvents(events[8:11]); len(steps) != 1 || steps[0].outcome() != "3 done" {
		t.Errorf("got %+v for end events alone, want one group with 3 done", steps)
	}
}

func TestALineSaysWhyAnOperationWasNotDone(t *testing.T) {
	event := func(kind, reason string) *flotillav1.Event {
		return &flotillav1.Event{Decision: 1, Operation: 7, Kind: kind, Subject: "group 2", Reason: reason}
	}
	begun := event("transfer-leader", "operation 7: node 2 is preferred")
	refused := event("transfer-leader-refused", "operation 7: given up: no answer")
	for _, test := range []struct {
		events []*flotillav1.Event
		want   string
	}{
		{[]*flotillav1.Event{begun, refused}, "operation 7: node 2 is preferred; refused: given up: no answer"},
		{[]*flotillav1.Event{begun, event("transfer-leader-done", "operation 7: it leads")}, begun.Reason},
		{[]*flotillav1.Event{refused}, refused.Reason},
		{[]*flotillav1.Event{event("move", "move 7: an order"), event("move-cancelled", "move 7: pause 0 us, 5 bytes")}, "move 7: an order"},
	} {
		if got := groupEvents(test.events)[0].reason(); got != test.want {
			t.Errorf("got %q, want %q", got, test.want)
		}
	}
}
