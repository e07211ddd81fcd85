package topology_test

import (
	"errors"
	"reflect"
	"slices"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/planner"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topologytest"
)

// checkedCluster is a cluster of one node for testing the records of the checks for damage. After each command, it
// verifies that a restart would restore those records unchanged.
type checkedCluster struct {
	*topology.State
	now   int64
	apply func(topology.Command) any
}

func newCheckedCluster(t *testing.T, level uint32) *checkedCluster {
	c, records := &checkedCluster{State: new(topology.State), now: 1 << 40}, newMemoryRecords()
	c.apply = func(command topology.Command) any {
		t.Helper()
		answers := make([]any, 1)
		c.now++
		c.State = applyStored(t, c.State, records, c.Applied+1, c.now, [][]byte{topology.EncodeCommand(command)}, answers)
		parts := func(s *topology.State) []any { return []any{s.Policy, s.Checks, s.Comparisons, s.Journals} }
		if restored, err := topology.Restore(records); err != nil || !reflect.DeepEqual(parts(restored), parts(c.State)) {
			t.Fatalf("after %+v, a restart does not restore %+v: %v", command, parts(c.State), err)
		}
		return answers[0]
	}
	initCmd := topologytest.AutoGroups(16 /* shards */)
	initCmd.ClusterID, initCmd.Level, initCmd.First = "c", level, topologytest.RegistrationOf("a")
	c.apply(initCmd)
	return c
}

// reportPass reports the progress of a comparison of the config group, and returns the group's record. It
// also reports a group that does not exist, which must be ignored.
func (c *checkedCluster) reportPass(began int64, next string) topology.Comparison {
	c.apply(topology.ReportPasses{Passes: []topology.Pass{{Group: raft.ConfigGroup, Began: began, Next: next}, {Group: 99, Began: began}}})
	return c.Comparison(raft.ConfigGroup)
}

func TestVerifyEvery(t *testing.T) {
	set := func(d time.Duration) topology.Set {
		return topology.Set{Name: topology.SettingVerifyEvery, Number: uint64(d.Milliseconds())}
	}
	old := newCheckedCluster(t, 4 /* level */)
	if err, _ := old.apply(set(time.Hour)).(error); !errors.Is(err, topology.ErrNoChecksYet) || old.Map().VerifyEvery != 0 {
		t.Errorf("at level 4: %v, and the period is %v", err, old.Map().VerifyEvery)
	}
	c := newCheckedCluster(t, 5 /* level */)
	for _, d := range []time.Duration{time.Millisecond, 366 * topology.Day, -time.Hour} {
		if c.apply(set(d)) == nil || c.Policy.Setting(topology.SettingVerifyEvery) != "7d" {
			t.Errorf("the invalid period %v was accepted", d)
		}
	}
	for _, d := range []time.Duration{time.Minute, 0, 7 * topology.Day} {
		if err := c.apply(set(d)); err != nil || c.Map().VerifyEvery != d || c.Checks.Since != c.now {
			t.Errorf("setting the period to %v returned %v, and the period is %v since %d; want the new period since now", d, err, c.Map().VerifyEvery, c.Checks.Since)
		}
		if difference, err := planner.Replay(&c.Decisions[len(c.Decisions)-1]); difference != "" || err != nil {
			t.Errorf("the replay of setting the period to %v returned the difference %s and the error %v, want neither", d, difference, err)
		}
	}
}

func TestOnlyALaterCompletePassEndsADispute(t *testing.T) {
	c := newCheckedCluster(t, 5 /* level */)
	earlyMs := c.now
	c.apply(topology.ReportDispute{Group: raft.ConfigGroup, Shards: []uint64{7, 1 << 40}})
	c.apply(topology.ReportDispute{Group: raft.ConfigGroup, Shards: []uint64{3, 7}})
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
	c.now += (365 * topology.Day).Milliseconds()
	c.reportPass(c.now, "")
	c.apply(topology.ReportPasses{Verified: c.now})
	c.now -= (365 * topology.Day).Milliseconds()
	began := c.now
	if r := c.reportPass(began, ""); r.Verified != began || c.Checks.Verified > c.now || c.Checks.Since > c.now {
		t.Errorf("after the clocks were set back to %d, the records are %+v and %+v; want the new pass counted, and no future time", c.now, r, c.Checks)
	}
}

func TestFindingsCountOnceAndAreBounded(t *testing.T) {
	c := newCheckedCluster(t, 5 /* level */)
	report, before := topology.ReportFindings{Node: 1}, len(c.Events)
	add := func() {
		report.Findings = append(report.Findings, topology.Finding{Number: uint64(len(report.Findings) + 1), Kind: topology.FindingDamaged, Node: 1})
		c.apply(report)
	}
	for range 100 {
		add()
	}
	if c.Checks.Found != 100 || len(c.Checks.Findings) != topology.FindingsKept || len(c.Events)-before != topology.FindingEvents+1 {
		t.Errorf("after 100 findings, the summary is %+v, with %d events; want all counted, but findings and events limited", c.Checks, len(c.Events)-before)
	}
	c.now += topology.FindingWindow.Milliseconds()
	add()
	if c.Events[len(c.Events)-1].Kind != topology.FindingDamaged {
		t.Error("a finding in the next window produced no event")
	}
}

func TestADisputeAboutAnyShardIsNotNarrowed(t *testing.T) {
	c := newCheckedCluster(t, 5 /* level */)
	for _, shards := range [][]uint64{{3}, nil, {7}} {
		c.apply(topology.ReportDispute{Group: raft.ConfigGroup, Shards: shards})
	}
	if r := c.Comparison(raft.ConfigGroup); r.Disputed == 0 || len(r.Shards) > 0 {
		t.Errorf("the record is %+v, want a dispute about any shard", r)
	}
}
