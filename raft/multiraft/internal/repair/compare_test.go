package repair

import (
	"fmt"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/raft/statestore"
)

func TestFindings(t *testing.T) {
	checkRows(t, []row{
		{"all agree", findings(right, right, right), "equal equal equal"},
		{"one differs", findings(wrong, right, right), "different equal equal"},
		{"one is down", findings(right, down, right), "equal unchecked equal"},
		{"one meets damage", findings(right, unreadable, right), "equal unreadable equal"},
		{"a majority needs no damaged replica", findings(right, wrong.partly(), right), "equal unreadable equal"},
		{"only one can be read", findings(right, down, halted), "unchecked unchecked unchecked"},
		{"none can be read", findings(unreadable, down, unreadable), "unreadable unchecked unreadable"},
		{"half of the voters are no majority", findings(right, wrong), "disputed disputed"},
		{"a damaged replica disputes the only whole one", findings(wrong, down, right.partly()), "disputed unchecked disputed"},
		{
			"learners do not outvote voters",
			findings(wrong, wrong.learner(), wrong.learner(), right, right), "different different different equal equal",
		},
		{"all voters outvote a learner", findings(right.marked(), right, right, wrong.learner()), "equal equal equal different"},
		{"an unmarked majority outvotes a learner", findings(right, down, right, wrong.learner()), "equal unchecked equal different"},
		{
			"a marked majority does not outvote a learner",
			findings(wrong.marked(), down, wrong.marked(), right.learner()), "disputed unchecked disputed disputed",
		},
		{
			"trust decides against a learner",
			findings(right.marked().trusted(), down, right.marked(), wrong.learner()), "equal unchecked equal different",
		},
		{"trust decides a dispute", findings(wrong, right.trusted(), down), "different equal unchecked"},
		{"trust decides against marked voters", findings(wrong.marked(), right.trusted(), wrong), "different equal different"},
		{"trust does not override a majority", findings(wrong.trusted(), right, right), "different equal equal"},
		{"trust does not replace a majority", findings(right.trusted(), down, down), "unchecked unchecked unchecked"},
		{"a damaged replica wins no dispute", findings(wrong, right.trusted().damaged(), down), "disputed disputed unchecked"},
		{"a learner wins no dispute", findings(wrong, down, right.trusted().learner()), "disputed unchecked disputed"},
	})
}

func TestAVerdictSaysWhyAReplicaWasNotChecked(t *testing.T) {
	want := []Verdict{
		{Reason: "no majority of the replicas could be read"},
		{Reason: "its node is down"},
		{Reason: "it waits for a repair", NeedsCopy: true},
		{Reason: "it waits for a full copy", NeedsCopy: true},
	}
	for i, got := range compare(right, down, halted, behind).Verdicts {
		if got != want[i] {
			t.Errorf("replica %d has the verdict %+v, want %+v", i, got, want[i])
		}
	}
}

func TestOutcomes(t *testing.T) {
	outcome := func(members ...member) string {
		c := compare(members...)
		o := c.Readings.Outcome(c.Readings[0], c.Verdicts[0].Finding, span("a", "b"))
		return fmt.Sprintf("different %v, unanimous %v [%s, %s)", o.Different, o.Unanimous, o.Lo, o.Hi)
	}
	checkRows(t, []row{
		{"an outvoted replica", outcome(wrong, right, right), "different true, unanimous false [, )"},
		{"a replica in a dispute", outcome(wrong, right, down), "different false, unanimous false [, )"},
		{"an equal replica", outcome(right, right, right), "different false, unanimous false [, )"},
		{"a marked replica", outcome(right.marked(), right, down.learner()), "different false, unanimous true [a, b)"},
	})
}

func TestPatience(t *testing.T) {
	// waits returns for how many seconds a comparison waits, with a grace of one second, or "long".
	waits := func(members ...member) string {
		p := Patience{Grace: time.Second}
		for seconds := range 10 {
			if p.Step(start.Add(time.Duration(seconds)*time.Second), readingsOf(members...)) {
				return fmt.Sprint(seconds)
			}
		}
		return "long"
	}
	checkRows(t, []row{
		{"all have answered", waits(right, wrong, down), "0"},
		{"a majority agrees", waits(right, right, pending), "2"},
		{"no majority agrees", waits(right, wrong, pending), "long"},
		{"the leader has not answered", waits(pending, right, right), "long"},
	})
}

func TestSkipUnreadable(t *testing.T) {
	skip := func(stoppedAt string, unreadable ...statestore.KeyRange) string {
		next, ok := SkipUnreadable(span("a", "x"), key(stoppedAt), unreadable)
		return fmt.Sprintf("%q %v", next, ok)
	}
	checkRows(t, []row{
		{"the damage ends in the range", skip("e", span("b", "c"), span("e", "g")), `"g" true`},
		{"it reaches the end of the range", skip("e", span("e", "x")), `"" true`},
		{"it has no end", skip("e", span("e", "")), `"" true`},
		{"its end is unknown", skip("e", span("b", "e")), `"" false`},
	})
}

func TestOnlyAgreementOnAllKeysConfirms(t *testing.T) {
	confirms := func(ranges ...statestore.KeyRange) string {
		var c Confirmation
		var isComplete bool
		for _, keys := range ranges {
			isComplete = c.Extend(keys.Lo, keys.Hi)
		}
		return fmt.Sprint(isComplete)
	}
	checkRows(t, []row{
		{"adjacent ranges", confirms(span("", "g"), span("g", "")), "true"},
		{"a repeated range", confirms(span("", "m"), span("a", "g"), span("m", "")), "true"},
		{"the end is missing", confirms(span("", "g"), span("g", "x")), "false"},
		{"the beginning is missing", confirms(span("g", "")), "false"},
		{"a gap", confirms(span("", "g"), span("h", "")), "false"},
	})
}

// The digest is compared between nodes of different releases, so it must never change.
func TestTheDigestIsFixed(t *testing.T) {
	sum := NewPieceSum()
	sum.Add([]byte("key"), []byte("value"))
	if got, want := fmt.Sprintf("%016x %d", sum.Digest(), sum.Bytes()), "a3f768adcba6b21b 40"; got != want {
		t.Errorf("got the digest and size %s, want %s", got, want)
	}
}
