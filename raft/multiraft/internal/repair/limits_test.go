package repair

import (
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/flotilla-kv/flotilla/raft"
)

// row is a situation, with the decision that the rules have made in it and the expected one.
type row struct{ name, got, want string }

func checkRows(t *testing.T, rows []row) {
	t.Helper()
	for _, r := range rows {
		if r.got != r.want {
			t.Errorf("%s: got %q, want %q", r.name, r.got, r.want)
		}
	}
}

// limits has the rows for each case under "Limits of repairs" in docs/runbooks/damage.md, by the words with which it begins.
func limits() map[string][]row {
	return map[string][]row{
		"Replicas exchange records only at the same position of the log": {
			{"writes have stopped the others elsewhere", patch(halted, halted, unreadable), "lost"},
			{"one of the others is at the same position", patch(halted, right.damaged(), unreadable), "unconfirmed"},
		},
		"A copy cannot always be confirmed": {
			{"a patch with a witness", patch(right, right, unreadable), "confirmed"},
			{"a snapshot with a witness", snapshot(right, right, halted), "confirmed"},
			{"a witness contradicts a patch", patch(wrong, right, unreadable), "refused"},
			{"a witness contradicts a snapshot", snapshot(wrong, right, halted), "refused after 500ms"},
			{"the receiver contradicts a patch", patch(wrong, halted, right.partly()), "refused"},
			{"the receiver contradicts a snapshot", snapshot(wrong, halted, right.partly()), "refused after 1s"},
		},
		"No second replica can read the records at that position": {
			{"a patch whose witness has damage there", patch(right, unreadable, unreadable), "unconfirmed"},
			{"a patch whose witness reads only a part", patch(right, right.partly(), unreadable), "unconfirmed"},
			{"a patch whose witness has halted", patch(right, halted, unreadable), "unconfirmed"},
			{"a snapshot whose witness has damage there", snapshot(right, unreadable, halted), "unconfirmed after 1s"},
			{"a snapshot whose witness has halted", snapshot(right, halted, halted), "unmarked"},
			{"a patch in a group of two", patch(right, unreadable), "unmarked"},
		},
		"The sender or the second replica has itself taken part in an unconfirmed copy": {
			{"the sender of a patch", patch(right.marked(), right, unreadable), "unconfirmed"},
			{"the witness of a patch", patch(right, right.marked(), unreadable), "unconfirmed"},
			{"the sender of a snapshot", snapshot(right.marked(), right, halted), "unconfirmed"},
			{"the witness of a snapshot", snapshot(right, right.marked(), halted), "unconfirmed"},
			{"all voters agree with the sender", snapshot(right.marked(), right, right, behind.learner()), "confirmed"},
		},
		"The replica that could confirm it has not responded for 30 seconds": {
			{"a patch whose witness is down", patch(right, down, unreadable), "unconfirmed after 30s"},
			{"a patch whose witness is slow", patch(right, lagging, unreadable), "unconfirmed after 30s"},
			{"a snapshot whose witness is down", snapshot(right, down, halted), "unconfirmed after 30s"},
			// Each attempt waits scanPatience for the witness, the unconfirmed one too.
			{"a snapshot whose witness is slow", snapshot(right, lagging, halted), "unconfirmed after 37.5s"},
		},
		"That replica does not respond, and waiting is dangerous": {
			{"the majority needs the receiver", snapshot(right, down, behind), "unconfirmed"},
			{"no checkpoint commits without the receiver", snapshot(lagging, lagging, behind), "unconfirmed"},
			{"the receiver of a repair still acknowledges", snapshot(lagging, lagging, halted), "unconfirmed after 30s"},
			{"the receiver is a learner", snapshot(lagging, lagging, behind.learner()), "unconfirmed after 30s"},
			{"the sender is damaged too", patch(right.damaged(), down, unreadable), "unconfirmed"},
		},
		"If the sender has a wrong record with a right checksum": {
			{"the copy spreads it", patch(wrong, down, unreadable), "unconfirmed after 30s"},
			{"the two do not outvote the third", findings(wrong, right, wrong.marked()), "disputed disputed disputed"},
			{"nor a third that reads around its damage", findings(wrong, right.partly(), wrong.marked()), "disputed disputed disputed"},
			{"they overwrite no third", snapshot(wrong, wrong.marked(), right.partly()), "refused"},
			{"a dispute keeps the mark", markAfterComparing(wrong.marked(), right, wrong), "kept"},
			{"so does an absent voter", markAfterComparing(wrong.marked(), down, wrong), "kept"},
			{"equal voters clear the mark", markAfterComparing(right.marked(), right, right), "cleared"},
			{"a later copy to a new member", snapshot(wrong.marked(), down, wrong.marked(), behind.learner()), "unconfirmed"},
			{"marks its receiver", fmt.Sprint(Snapshot{SenderIsMarked: true}.MarksReceiver(nil)), "true"},
		},
		"The right replica needs a full copy too, or is replaced while it is down": {
			{"it gets the wrong record", snapshot(wrong.marked(), wrong.marked(), behind), "unconfirmed"},
			{"then nothing contradicts the record", markAfterComparing(wrong.marked(), wrong.marked(), wrong.marked()), "cleared"},
		},
		"A node could not store that its copy is unconfirmed": {
			{"no mark is left", findings(wrong, right, wrong), "equal different equal"},
			{"the sender's mark is left", findings(wrong.marked(), right, wrong), "disputed disputed disputed"},
		},
		"A replica needs to know its group's members to vote": {
			{"the log was never trimmed", startOf(Log{First: 1}), "index 0, term 0, epoch 1, 3 voters"},
			{"the log has the members", startOf(Log{First: 8, FirstTerm: 2, Mark: recovered()}), "index 7, term 2, epoch 5, 1 voters"},
			{"the log lacks them", startOf(Log{First: 8, FirstTerm: 2}), "index 7, term 2, epoch 0, 0 voters"},
		},
	}
}

// startOf says where a replica without its applied record starts, in a group that was created with three voters.
func startOf(log Log) string {
	index, term, m := StartOf(log, raft.Membership{Epoch: 1, Voters: []raft.Member{memberAt(0), memberAt(1), memberAt(2)}})
	return fmt.Sprintf("index %d, term %d, epoch %d, %d voters", index, term, m.Epoch, len(m.Voters))
}

// recovered returns the mark of a group that was recovered from one replica.
func recovered() *raft.SnapshotMark {
	return &raft.SnapshotMark{Membership: raft.Membership{Epoch: 5, Voters: []raft.Member{memberAt(0)}}}
}

func TestLimitsOfRepairs(t *testing.T) {
	for limit, rows := range limits() {
		t.Run(limit, func(t *testing.T) { checkRows(t, rows) })
	}
}

// Each paragraph and each item of a list in the manual's section is a case.
func TestEachLimitInTheManualHasRows(t *testing.T) {
	manual, err := os.ReadFile("../../../../docs/runbooks/damage.md")
	if err != nil {
		t.Fatal(err)
	}
	_, section, _ := strings.Cut(string(manual), "### Limits of repairs\n")
	section, _, _ = strings.Cut(section, "\n#")
	var cases []string
	for line := range strings.SplitSeq(section, "\n") {
		if line != "" {
			cases = append(cases, strings.TrimLeft(line, "-* "))
		}
	}
	for limit := range limits() {
		i := slices.IndexFunc(cases, func(text string) bool { return strings.HasPrefix(text, limit) })
		if i < 0 {
			t.Errorf("no case in the manual begins with %q", limit)
			continue
		}
		cases = slices.Delete(cases, i, i+1)
	}
	for _, text := range cases {
		t.Errorf("the table of limits has no rows for this case of the manual: %s", text)
	}
}
