//go:build process && long

package process

import (
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/tests/internal/processes"
)

// receivedBytes returns what each unfinished move and snapshot has received, unless that is nothing. The name of a move
// begins with "move", and that of a snapshot with "replica".
func receivedBytes(t *testing.T, c *processes.Cluster) map[string]int64 {
	bytes := make(map[string]int64)
	for _, i := range c.RunningNodes() {
		var report *flotillav1.NodeReport
		wait.NoError(t, func() (err error) {
			report, err = c.ClusterClient(i).GetNodeReport(t.Context(), new(flotillav1.GetNodeReportRequest))
			return err
		})
		for _, m := range report.Moves {
			bytes[fmt.Sprint("move ", m.Id, " ", m.Phase)] = m.BytesDone
		}
		for _, s := range report.Snapshots {
			bytes[fmt.Sprint("replica ", s.ReplicaId, " of group ", s.Group)] += s.ReceivedBytes
		}
	}
	maps.DeleteFunc(bytes, func(_ string, n int64) bool { return n == 0 })
	return bytes
}

// only returns the elements whose names begin with the prefix.
func only(prefix string, bytes map[string]int64) map[string]int64 {
	selected := maps.Clone(bytes)
	maps.DeleteFunc(selected, func(name string, _ int64) bool { return !strings.HasPrefix(name, prefix) })
	return selected
}

// waitUnchanged waits until a function returns the wanted bytes, which it may not during an election.
func waitUnchanged(t *testing.T, want map[string]int64, get func() map[string]int64) {
	t.Helper()
	wait.Within(t, 30*time.Second, func() error {
		if got := get(); !maps.Equal(got, want) {
			return fmt.Errorf("the copies have %v, want still %v", got, want)
		}
		return nil
	})
}

// TestPauseOfCopies pauses a move and a drain, resumes them, and pauses them again through a restart and a repair.
func TestPauseOfCopies(t *testing.T) {
	c := processes.Bootstrap(t, 5, cluster.Shape{Shards: 2, Groups: 2})
	c.SetSetting("balancing", "off")
	data := rows{count: 100_000, seed: 1, isStarved: true}
	data.load(t, c.RESP(0))
	load := startCheckedLoad(t, c)
	c.SetSetting("copy-rate", "256KiB")
	m := c.Map()
	source, target := m.Groups[m.Shards[0].Group-1], m.Shards[1].Group
	drained, lost := source.Members[0].NodeId, source.Members[1].NodeId
	c.MustRun("shard", "move", "0", fmt.Sprint(target))
	c.MustRun("node", "drain", fmt.Sprint(drained))
	copied := func() map[string]int64 { return receivedBytes(t, c) }
	moved := func() map[string]int64 { return only("move", copied()) }
	wait.For(t, "a move and a snapshot run", func() bool {
		exceedsMiB := func(n int64) bool { return n > 1<<20 }
		return slices.ContainsFunc(slices.Collect(maps.Values(moved())), exceedsMiB) &&
			slices.ContainsFunc(slices.Collect(maps.Values(only("replica", copied()))), exceedsMiB)
	})

	began := time.Now()
	c.MustRun("move", "pause", "--wait")
	t.Logf("move pause --wait took %v", time.Since(began).Round(time.Millisecond))
	// What was in flight may still arrive.
	pause(t.Context(), time.Until(began.Add(2*time.Second)))
	held := copied()
	pause(t.Context(), 8*time.Second)
	waitUnchanged(t, held, copied)
	load.check(t, "a pause", false /* mayFail */)

	c.MustRun("move", "resume")
	wait.For(t, "the copies continue", func() bool {
		got := copied()
		for name, bytes := range held {
			if got[name] != 0 && got[name] < bytes {
				t.Fatalf("%s had %d bytes in the pause, and has %d after it", name, bytes, got[name])
			}
		}
		return !slices.ContainsFunc(slices.Collect(maps.Keys(held)), func(name string) bool { return got[name] <= held[name] })
	})
	load.check(t, "resuming", false /* mayFail */)

	c.MustRun("move", "pause", "--for", "1h", "--wait")
	pause(t.Context(), 2*time.Second)
	held = moved()
	c.KillAll()
	c.StartAll()
	// At this rate, any copy that ran by mistake would end at once.
	c.SetSetting("copy-rate", "default")
	pause(t.Context(), 5*time.Second)
	waitUnchanged(t, held, copied)
	var status struct{ Pause *struct{ Until string } }
	if err := json.Unmarshal([]byte(c.MustRun("status", "-o", "json")), &status); err != nil || status.Pause == nil || status.Pause.Until == "" {
		t.Errorf("the status has the pause %+v: %v", status.Pause, err)
	}
	if text := c.MustRun("status"); !strings.Contains(text, "copies are paused") || c.Metric(0, "flotilla_copies_paused") != 1 {
		t.Errorf("the status or the metric lacks the pause:\n%s", text)
	}
	if !hasVoterOn(c.Map(), source.Id, drained) {
		t.Error("the drain has continued")
	}
	load.check(t, "a restart of all nodes", true /* mayFail */)

	c.Kill(slices.IndexFunc(c.RunningNodes(), func(i int) bool { return c.ID(i) == lost }))
	wait.NoError(t, func() error { _, err := c.TryRun(t.Context(), "node", "remove", fmt.Sprint(lost)); return err })
	wait.For(t, "the groups of the lost node are repaired", func() bool {
		m := c.Map()
		return !hasVoterOn(m, source.Id, lost) && !hasVoterOn(m, target, lost)
	})
	waitUnchanged(t, held, moved)
	load.check(t, "a repair during the pause", true /* mayFail */)

	c.SetSetting("copy-rate", "256KiB")
	c.MustRun("move", "resume")
	wait.For(t, "the move continues", func() bool {
		got := moved()
		for name, bytes := range held {
			if got[name] != 0 && got[name] < bytes {
				t.Fatalf("%s had %d bytes before the restart, and has %d after it", name, bytes, got[name])
			}
			return got[name] > bytes
		}
		return false
	})
	c.SetSetting("copy-rate", "default")
	c.MustRun("move", "wait")
	if got := c.Map().Shards[0].Group; got != target {
		t.Errorf("shard 0 is in group %d, want %d", got, target)
	}
	load.check(t, "the rest", false /* mayFail */)
	data.check(t, c.RESP(c.RunningNodes()[0]))
}

func hasVoterOn(m *flotillav1.ShardMap, group, node uint64) bool {
	isVoter := func(m *flotillav1.GroupMember) bool { return m.NodeId == node && !m.Learner }
	return slices.ContainsFunc(m.Groups, func(g *flotillav1.Group) bool { return g.Id == group && slices.ContainsFunc(g.Members, isVoter) })
}

// TestPlannedMovesAreStopped stops the moves of a growing cluster in three ways.
func TestPlannedMovesAreStopped(t *testing.T) {
	// Dozens of small moves may run at once, and each step needs further ones that wait.
	c := processes.Bootstrap(t, 3, cluster.Shape{Shards: 512})
	c.SetSetting("groups", "auto")
	data := rows{count: 100_000, seed: 1, isStarved: true}
	data.load(t, c.RESP(0))
	load := startCheckedLoad(t, c)
	list := func(selected func(*flotillav1.Move) bool) []*flotillav1.Move {
		var response *flotillav1.ListMovesResponse
		wait.NoError(t, func() (err error) {
			response, err = c.ClusterClient(0).ListMoves(t.Context(), &flotillav1.ListMovesRequest{Brief: true})
			return err
		})
		return slices.DeleteFunc(response.Moves, func(m *flotillav1.Move) bool { return !selected(m) })
	}
	hasBegun := func(m *flotillav1.Move) bool { return m.Begun != "" }
	isQueued := func(m *flotillav1.Move) bool { return m.Begun == "" && m.Ended == "" }
	waitQueued := func(n int) {
		wait.Within(t, rebalanceDeadline, func() error {
			if queued := len(list(isQueued)); queued < n {
				return fmt.Errorf("%d moves wait, want %d", queued, n)
			}
			return nil
		})
	}
	// The planner balances again once no shard has moved for 30 seconds.
	const plannerRest = 35 * time.Second
	c.SetSetting("copy-rate", "64KiB")
	for range 3 {
		c.Start(c.AddNode())
	}
	waitQueued(12)

	c.MustRun("settings", "set", "balancing", "off")
	begun := len(list(hasBegun))
	c.SetSetting("copy-rate", "default")
	c.MustRun("move", "wait")
	pause(t.Context(), plannerRest)
	withdrawn := len(list(func(m *flotillav1.Move) bool { return m.Phase == "cancelled" }))
	t.Logf("balancing off: %d moves had begun, and %d were withdrawn", begun, withdrawn)
	if got := len(list(hasBegun)); got != begun || withdrawn == 0 {
		t.Errorf("%d moves have begun after balancing was turned off", got-begun)
	}
	load.check(t, "balancing off", false /* mayFail */)

	c.SetSetting("copy-rate", "64KiB")
	c.MustRun("settings", "set", "balancing", "on")
	waitQueued(8)
	c.MustRun("move", "pause", "--wait")
	cancelled := list(isQueued)[:8]
	for _, m := range cancelled {
		c.MustRun("move", "cancel", fmt.Sprint(m.Id))
	}
	// The pause ends by itself, because move resume would also end the cancellations.
	c.MustRun("move", "pause", "--for", "1s")
	c.SetSetting("copy-rate", "default")
	c.MustRun("move", "wait")
	pause(t.Context(), plannerRest)
	c.MustRun("move", "wait")
	for _, m := range cancelled {
		if again := list(func(later *flotillav1.Move) bool { return later.Shard == m.Shard && later.Id > m.Id }); len(again) > 0 {
			t.Errorf("the cancelled move %v was ordered again: %v", m, again)
		}
	}
	load.check(t, "eight cancelled moves", false /* mayFail */)

	c.SetSetting("copy-rate", "64KiB")
	for range 3 {
		c.Start(c.AddNode())
	}
	waitQueued(4)
	for range 2 {
		if out := c.MustRun("move", "cancel", "--all", "--wait", "-o", "json"); !strings.Contains(out, `"done"`) {
			t.Errorf("move cancel --all printed %s", out)
		}
	}
	all := func(*flotillav1.Move) bool { return true }
	c.SetSetting("copy-rate", "default")
	c.MustRun("move", "wait")
	moves, before := len(list(all)), c.Map()
	pause(t.Context(), plannerRest)
	sameMembers := func(a, b *flotillav1.Group) bool { return a.Id == b.Id && a.Epoch == b.Epoch }
	if got := len(list(all)); got != moves || !slices.EqualFunc(before.Groups[1:], c.Map().Groups[1:], sameMembers) {
		t.Errorf("after move cancel --all, %d moves were ordered, and the groups went from %v to %v", got-moves, before.Groups, c.Map().Groups)
	}
	c.MustRun("move", "resume")
	c.MustRun("move", "wait", "--balanced")
	if len(list(all)) == moves {
		t.Error("no shard has moved after move resume")
	}
	load.check(t, "all moves cancelled", false /* mayFail */)
	data.check(t, c.RESP(0))
	c.MustVerify()
}
