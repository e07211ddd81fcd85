package topology

import (
	"errors"
	"reflect"
	"slices"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/raft"
)

// checkedCluster is a cluster of one node for testing the records of the checks for damage. After each command, it
// verifies that a restart would restore those records unchanged.
type checkedCluster struct {
	*State
	now   int64
	apply func(Command) any
}

func newCheckedCluster(t *testing.T, level uint32) *checkedCluster {
	c, records := &checkedCluster{State: new(State), now: 1 << 40}, newMemoryRecords()
	c.apply = func(command Command) any {
		t.Helper()
		answers := make([]any, 1)
		c.now++
		c.State = applyStored(t, c.State, records, c.Applied+1, c.now, [][]byte{EncodeCommand(command)}, answers)
		parts := func(s *State) []any { return []any{s.Policy, s.Checks, s.Comparisons, s.Journals} }
		if restored, err := Restore(records); err != nil || !reflect.DeepEqual(parts(restored), parts(c.State)) {
			t.Fatalf("after %+v, a restart does not restore %+v: %v", command, parts(c.State), err)
		}
		return answers[0]
	}
	initCmd := autoGroups(16 /* shards */)
	initCmd.ClusterID, initCmd.Level, initCmd.First = "c", level, registrationOf("a")
	c.apply(initCmd)
	return c
}

// reportPass reports the progress of a comparison of the config group, and returns the group's record. It
// also reports a group that does not exist, which must be ignored.
func (c *checkedCluster) reportPass(began int64, next string) Comparison {
	c.apply(ReportPasses{Passes: []Pass{{Group: raft.ConfigGroup, Began: began, Next: next}, {Group: 99, Began: began}}})
	return c.Comparison(raft.ConfigGroup)
}

func TestVerifyEvery(t *testing.T) {
	set := func(d time.Duration) Set { return Set{Name: SettingVerifyEvery, Number: uint64(d.Milliseconds())} }
	old := newCheckedCluster(t, 4 /* level */)
	if err, _ := old.apply(set(time.Hour)).(error); !errors.Is(err, ErrNoChecksYet) || old.Map().VerifyEvery != 0 {
		t.Errorf("at level 4: %v, and the period is %v", err, old.Map().VerifyEvery)
	}
	c := newCheckedCluster(t, 5 /* level */)
	for _, d := range []time.Duration{time.Millisecond, 366 * day, -time.Hour} {
		if c.apply(set(d)) == nil || c.Policy.Setting(SettingVerifyEvery) != "7d" {
			t.Errorf("the invalid period %v was accepted", d)
		}
	}
	for _, d := range []time.Duration{time.Minute, 0, 7 * day} {
		if err := c.apply(set(d)); err != nil || c.Map().VerifyEvery != d || c.Checks.Since != c.now {
			t.Errorf("setting the period to %v returned %v, and the period is %v since %d; want the new period since now", d, err, c.Map().VerifyEvery, c.Checks.Since)
		}
		if difference, err := c.Decisions[len(c.Decisions)-1].Replay(); difference != "" || err != nil {
			t.Errorf("the replay of setting the period to %v returned the difference %s and the error %v, want neither", d, difference, err)
		}
	}
}

func TestOnlyALaterCompletePassEndsADispute(t *testing.T) {
	c := newCheckedCluster(t, 5 /* level */)
	earlyMs := c.now
	c.apply(ReportDispute{Group: raft.ConfigGroup, Shards: []uint64{7, 1 << 40}})
	c.apply(ReportDispute{Group: raft.ConfigGroup, Shards: []uint64{3, 7}})
	c.reportPass(earlyMs, "")
	lateMs := c.now
	if r := c.reportPass(lateMs, "k"); r.Verified != earlyMs || !slices.Equal(r.Shards, []uint64{3, 7}) {
		t.Errorf("after an early pass and half a late one: %+v", r)
	}
	if r := c.reportPass(lateMs, ""); r.Verified != lateMs || r.Disputed != 0 || len(c.Comparisons) != 1 {
		t.Errorf("after a complete pass that began after the dispute, the records are %+v, want one, without a dispute", c.Comparisons)
	}
}

func TestPassesCountAfterTheClocksWereAhead(t *testing.T) {
	c := newCheckedCluster(t, 5 /* level */)
	c.now += (365 * day).Milliseconds()
	c.reportPass(c.now, "")
	c.apply(ReportPasses{Verified: c.now})
	c.now -= (365 * day).Milliseconds()
	began := c.now
	if r := c.reportPass(began, ""); r.Verified != began || c.Checks.Verified > c.now || c.Checks.Since > c.now {
		t.Errorf("after the clocks were set back to %d, the records are %+v and %+v; want the new pass counted, and no future time", c.now, r, c.Checks)
	}
}

func TestFindingsCountOnceAndAreBounded(t *testing.T) {
	c := newCheckedCluster(t, 5 /* level */)
	report, before := ReportFindings{Node: 1}, len(c.Events)
	add := func() {
		report.Findings = append(report.Findings, Finding{Number: uint64(len(report.Findings) + 1), Kind: FindingDamaged, Node: 1})
		c.apply(report)
	}
	for range 100 {
		add()
	}
	if c.Checks.Found != 100 || len(c.Checks.Findings) != findingsKept || len(c.Events)-before != findingEvents+1 {
		t.Errorf("after 100 findings, the summary is %+v, with %d events; want all counted, but findings and events limited", c.Checks, len(c.Events)-before)
	}
	c.now += findingWindow.Milliseconds()
	add()
	if c.Events[len(c.Events)-1].Kind != FindingDamaged {
		t.Error("a finding in the next window produced no event")
	}
}

func TestADisputeAboutAnyShardIsNotNarrowed(t *testing.T) {
	c := newCheckedCluster(t, 5 /* level */)
	for _, shards := range [][]uint64{{3}, nil, {7}} {
		c.apply(ReportDispute{Group: raft.ConfigGroup, Shards: shards})
	}
	if r := c.Comparison(raft.ConfigGroup); r.Disputed == 0 || len(r.Shards) > 0 {
		t.Errorf("the record is %+v, want a dispute about any shard", r)
	}
}
