package sim

import (
	"context"
	"fmt"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/multiraft"
	"github.com/flotilla-kv/flotilla/shardctrler"
	"github.com/flotilla-kv/flotilla/shardctrler/ctrltest"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// completeEvery is the interval at which the config group's leader tries to complete an
// interrupted upgrade.
const completeEvery = time.Second

// installTurn gives some node another release, as an operator does in an upgrade.
func (w *world) installTurn() {
	n := w.anyUp()
	if w.phase != phaseFaulty || n == nil {
		return
	}
	release := uint32(newRelease)
	if w.chance(w.rollout.rollbackPercent) {
		release = oldRelease
	}
	if release != n.release {
		n.install(release)
	}
}

// install replaces the node's binary and restarts it.
func (n *node) install(release uint32) {
	n.w.note("install", n.num, uint64(release), 0, nil)
	n.w.counts.Installed++
	n.release = release
	n.handOver(n.w.now + handOverTimeout)
}

// refuseToStart is called if the node's release is too old for its files. The operator notices it
// after a while and installs the new one.
func (n *node) refuseToStart(err error) {
	n.w.counts.Refused++
	n.w.note("refuses", n.num, uint64(n.release), uint64(n.filesLevel), err.Error)
	n.w.after(n.w.between(100*time.Millisecond, 1500*time.Millisecond), func() {
		n.release = newRelease
		n.restartIfDown()
	})
}

// finishTurn simulates an operator who runs "flotilla upgrade finish". The nodes may not be ready, and an earlier run
// of that command may still be in progress.
func (w *world) finishTurn() {
	for _, n := range w.upNodes() {
		if n.leadsConfigGroup() && n.levels.Highest() == newRelease {
			n.raiseLevel(0, "an operator")
		}
	}
}

// raiseLevel runs the steps that raise the cluster's feature level. The node must lead the config group. Level 0 means
// the highest level that any node supports.
func (n *node) raiseLevel(level uint32, requester string) {
	w, proc := n.w, n.process
	w.counts.Finishes++
	w.note("finish", n.num, uint64(level), 0, nil)
	w.startTask(func() {
		answer, raised, err := shardctrler.RaiseClusterLevel(context.Background(), upgradeSteps{n, proc}, shardctrler.UpgradeOrder{Level: level, Initiator: requester})
		w.note("finished", n.num, uint64(answer.GetLevel()), uint64(len(answer.GetWaitingFor())), func() string { return fmt.Sprint(err, answer.GetWaitingFor()) })
		if raised != nil {
			w.counts.Finished++
		}
	}, n.runUntilIdleFunc(proc))
}

// upgradeSteps implements shardctrler.UpgradeSteps. Its methods run in a task.
type upgradeSteps struct {
	n    *node
	proc *process
}

// waitFor waits until *done is true. It returns an error if the process ends or the wait times
// out.
func (u upgradeSteps) waitFor(done *bool) error {
	w := u.n.w
	for end := w.now + askTimeout; !*done && w.now < end; {
		if !w.wait(5 * time.Millisecond) {
			return errStopped
		}
	}
	switch {
	case u.n.process != u.proc:
		return errStopped
	case !*done:
		return errCutOff
	}
	return nil
}

// LatestState implements shardctrler.UpgradeSteps.
func (u upgradeSteps) LatestState(context.Context) (*shardctrler.State, error) {
	if u.n.process != u.proc || !u.n.leadsConfigGroup() {
		return nil, errStopped
	}
	done, readErr := false, error(nil)
	u.n.host.ReadIndex(raft.ConfigGroup, multiraft.ReadOptions{}, func(_ raft.Index, err error) { done, readErr = true, err })
	if err := u.waitFor(&done); err != nil || readErr != nil {
		return nil, errCutOff
	}
	return u.n.control.machine.State(), nil
}

// AskLevels implements shardctrler.UpgradeSteps.
func (u upgradeSteps) AskLevels(_ context.Context, nodes []raft.NodeID, level uint32) []shardctrler.LevelAnswer {
	answers, pending, done := make([]shardctrler.LevelAnswer, len(nodes)), len(nodes), false
	for i, id := range nodes {
		answers[i].Err = errCutOff
		o := u.n.w.find(id)
		if o == nil {
			continue
		}
		u.n.send(o, func() {
			answer := o.prepareLevel(level)
			if !o.up() {
				return
			}
			o.send(u.n, func() {
				if answers[i].Err == errCutOff && !done {
					answers[i] = answer
					pending--
					done = pending == 0
				}
			})
		})
	}
	_ = u.waitFor(&done)
	// Ignore responses that arrive from now on.
	done = true
	return answers
}

// prepareLevel handles the PrepareLevel RPC. The node may crash after it has prepared its files,
// but before it responds.
func (n *node) prepareLevel(level uint32) (a shardctrler.LevelAnswer) {
	a.Err = n.levels.Prepare(level)
	if a.Err != nil {
		return a
	}
	a.Answer = &flotillav1.PrepareLevelResponse{Highest: n.levels.Highest(), Prepared: n.levels.Prepared()}
	if level > 0 && n.w.phase == phaseFaulty && n.w.chance(20) {
		n.crash()
		n.scheduleRestart()
	}
	return a
}

// PrepareOwn implements shardctrler.UpgradeSteps.
func (u upgradeSteps) PrepareOwn(level uint32) error {
	if u.n.process != u.proc {
		return errStopped
	}
	return u.n.levels.Prepare(level)
}

// RaiseLevel implements shardctrler.UpgradeSteps.
func (u upgradeSteps) RaiseLevel(_ context.Context, c ctrltest.RaiseLevel) error {
	if u.n.process != u.proc {
		return errStopped
	}
	done, proposeErr := false, error(nil)
	u.n.host.ProposeUrgent(raft.ConfigGroup, ctrltest.EncodeCommand(c), func(r multiraft.Result) {
		done = true
		proposeErr = r.Err
		if refusal, ok := r.Value.(error); ok && proposeErr == nil {
			proposeErr = refusal
		}
	})
	if err := u.waitFor(&done); err != nil {
		return err
	}
	return proposeErr
}

// completeUpgrade resumes an interrupted upgrade if a node is prepared for a higher level than
// the cluster has, as the real leader of the config group does.
func (n *node) completeUpgrade(leadership *leaderTerm, s *shardctrler.State) {
	preparedLevel := n.levels.Prepared()
	for _, report := range leadership.reports {
		preparedLevel = max(preparedLevel, report.GetLevel())
	}
	if !s.Has(preparedLevel) && n.w.now-leadership.lastUpgradeAttempt >= completeEvery {
		leadership.lastUpgradeAttempt = n.w.now
		n.raiseLevel(preparedLevel, "a node")
	}
}

// endRollout decides how the upgrade ends after the faults. It must be finished if a node's files are already prepared
// for the new level. Otherwise the nodes sometimes keep their current releases.
func (w *world) endRollout() {
	r := &w.rollout
	if r.installEvery == 0 {
		return
	}
	r.mustFinish = w.chance(75)
	r.selfCompletes = w.chance(50)
	for _, n := range w.nodes {
		if n.filesLevel > oldRelease && !n.wiped {
			r.mustFinish = true
		}
	}
}

// driveUpgrade performs the operator's next step after the faults. It returns what the upgrade
// is waiting for, or "".
func (w *world) driveUpgrade() string {
	anyPrepared := false
	// A run of "upgrade finish" that began before the faults ended may still prepare nodes.
	for _, n := range w.nodes {
		if w.rollout.installEvery != 0 && n.filesLevel > oldRelease && !n.wiped {
			w.rollout.mustFinish = true
		}
	}
	for _, n := range w.nodes {
		if n.wiped || !w.rollout.mustFinish {
			continue
		}
		// Prepared nodes refuse to talk to a node with the old release.
		if n.up() && n.levels.Highest() < newRelease {
			if n.release < newRelease {
				n.install(newRelease)
			}
			return fmt.Sprintf("node %d gets the new release", n.num)
		}
		if !n.up() || n.host == nil {
			return fmt.Sprintf("node %d does not run", n.num)
		}
		anyPrepared = anyPrepared || n.filesLevel == newRelease
	}
	level := uint32(0)
	for _, n := range w.nodes {
		if n.wiped || !n.leadsConfigGroup() {
			continue
		}
		s := n.control.machine.State()
		level = s.FeatureLevel()
		if w.rollout.mustFinish && level < newRelease {
			w.removeWiped(n, s)
			// Sometimes let an interrupted "upgrade finish" complete without the operator.
			if !(anyPrepared && w.rollout.selfCompletes) && w.chance(20) {
				w.finishTurn()
			}
			return "the cluster has not got the new feature level"
		}
	}
	for _, n := range w.nodes {
		if n.wiped || !n.up() || n.host == nil {
			continue
		}
		for _, s := range n.host.Statuses() {
			if s.Key.Group != raft.ConfigGroup && n.kv.GroupLevel(s.Key.Group) < level {
				return fmt.Sprintf("group %d has feature level %d at node %d, the cluster has %d", s.Key.Group, n.kv.GroupLevel(s.Key.Group), n.num, level)
			}
		}
	}
	return ""
}

// removeWiped removes lost nodes from the cluster, because finishing an upgrade needs a response
// from every member.
func (w *world) removeWiped(leader *node, s *shardctrler.State) {
	for _, n := range w.nodes {
		for _, member := range s.Nodes {
			if n.wiped && member.ID == n.id && member.State != shardmap.NodeRemoved {
				leader.host.ProposeUrgent(raft.ConfigGroup, ctrltest.EncodeCommand(ctrltest.RemoveNode{Node: n.id}), func(multiraft.Result) {})
			}
		}
	}
}
