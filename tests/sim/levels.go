package sim

import (
	"errors"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/multiraft"
	"github.com/flotilla-kv/flotilla/shardctrler/ctrltest"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// A release is identified by the highest feature level that it supports. All simulated
// releases run the same code. A node with the old release does not use newer features, and
// levelChecker verifies that it never receives their data.
const (
	oldRelease = protocol.Serving
	newRelease = protocol.Highest
)

// rollout says which releases the nodes run, and how they change in a run.
type rollout struct {
	// release is the release that all nodes start with.
	release uint32
	// level is the feature level at which the cluster is created. Below protocol.Serving, it raises itself.
	level uint32
	// installEvery is the mean interval between two changes of a node's release, or 0 for none.
	installEvery time.Duration
	// rollbackPercent is the share of these changes that go back to the old release.
	rollbackPercent int
	// finishEvery is the mean interval between an operator's attempts to finish the upgrade.
	finishEvery time.Duration

	// mustFinish is true if the upgrade has to be finished after the faults end.
	mustFinish bool
	// selfCompletes is true if an interrupted "upgrade finish" has to complete without an operator.
	selfCompletes bool
}

// drawRollout uses a separate random source, so that it does not affect the rest of a run.
func drawRollout(seed uint64) rollout {
	rng := rand.New(rand.NewPCG(seed, 0x6c6576656c))
	pick := func(list ...int) int { return list[rng.IntN(len(list))] }
	ms := func(list ...int) time.Duration { return time.Duration(pick(list...)) * time.Millisecond }
	switch n := rng.IntN(10); {
	case n < 3:
		return rollout{release: newRelease, level: newRelease}
	case n < 6:
		return rollout{release: uint32(pick(oldRelease, newRelease)), level: uint32(pick(protocol.Lowest, oldRelease))}
	}
	return rollout{release: oldRelease, level: oldRelease, installEvery: ms(100, 300, 1000), rollbackPercent: pick(0, 10, 40), finishEvery: ms(100, 500, 2000)}
}

var errStopped = errors.New("the process has stopped")

// openLevels checks at startup that the release supports the level of the node's files, as the
// stores do with their FORMAT files.
func (n *node) openLevels(proc *process) error {
	if n.filesLevel > n.release {
		return &protocol.TooOldError{Needed: n.filesLevel, Highest: n.release}
	}
	proc.admitted = make(map[raft.NodeID]uint64)
	proc.levels = protocol.NewLevels(n.release, n.filesLevel, func(level uint32) error {
		if n.process != proc {
			return errStopped
		}
		if n.diskErr != nil {
			n.fatalErr = n.diskErr
			if n.w.chance(50) {
				// In half of the cases the write is lost. In the others it reaches the disk despite
				// the error.
				return n.diskErr
			}
		}
		n.w.note("prepared", n.num, uint64(n.filesLevel), uint64(level), nil)
		n.filesLevel = level
		return n.diskErr
	})
	return nil
}

// groupsLevel is the feature level to which the node raises the groups that it leads.
func (proc *process) groupsLevel() uint32 {
	if proc.control.shardMap == nil {
		return protocol.Lowest
	}
	return min(proc.control.shardMap.Level, proc.levels.Prepared())
}

// followLevel prepares the node for the feature level in a shard map.
func (proc *process) followLevel(m *shardmap.Map) {
	if err := proc.levels.Prepare(m.Level); err != nil {
		proc.fatalErr = err
	}
}

// greeting is how a process introduces itself when it connects to another node.
type greeting struct {
	from raft.NodeID
	boot uint64
	protocol.Node
}

func (n *node) greeting() greeting {
	return greeting{n.id, n.boot, protocol.Node{Name: n.name, Range: n.levels.Range()}}
}

// admits reports whether this node accepts messages from a process. Like the transport, it
// checks that when the process connects, and not for each message.
func (n *node) admits(g greeting) bool {
	if n.admitted[g.from] == g.boot {
		return true
	}
	if err := protocol.Check(n.greeting().Node, g.Node); err != nil {
		n.w.counts.Mismatches++
		n.w.note("mismatch", n.num, uint64(g.from), 0, err.Error)
		return false
	}
	n.admitted[g.from] = g.boot
	return true
}

// levelChecker checks the property Feature Levels.
type levelChecker struct {
	w *world
	// firstIndexOfLevel holds the lowest log index at which each group is known to have reached a level. Only the
	// level newRelease is recorded.
	firstIndexOfLevel map[groupLevel]raft.Index
	// servesFrom holds the lowest index at which each group's log has had a raise to protocol.Serving or above.
	servesFrom map[raft.GroupID]raft.Index
}

// groupLevel is a group together with a feature level.
type groupLevel struct {
	group raft.GroupID
	level uint32
}

func newLevelChecker(w *world) levelChecker {
	return levelChecker{w, make(map[groupLevel]raft.Index), make(map[raft.GroupID]raft.Index)}
}

// These are the kinds of commands that a group of data takes below protocol.Serving. The second byte of a command is its
// kind.
const (
	birthCommand = 2
	timeCommand  = 3
	raiseCommand = 22
)

// checkEntry checks that a group takes only the entries that lead to protocol.Serving until it has that level.
func (c *levelChecker) checkEntry(n *node, group raft.GroupID, e multiraft.Applied) {
	for _, command := range e.Commands {
		if group == raft.ConfigGroup {
			c.checkRaise(command)
			continue
		}
		servesFrom, wasRaised := c.servesFrom[group]
		switch kind := command[1]; {
		case wasRaised && servesFrom <= e.Index, kind == birthCommand, kind == timeCommand:
		case kind == raiseCommand && command[2] >= protocol.Serving:
			c.servesFrom[group] = e.Index
		default:
			c.w.fail("Feature Levels", "node %d applies entry %d of group %d with a command %d, but the group does not serve yet", n.num, e.Index, group, kind)
		}
	}
}

// checkRaise checks that all nodes listed in a RaiseLevel command are really prepared for the
// level.
func (c *levelChecker) checkRaise(command []byte) {
	decoded, err := ctrltest.DecodeCommand(command)
	raise, ok := decoded.(ctrltest.RaiseLevel)
	if err != nil || !ok {
		return
	}
	for _, n := range c.w.nodes {
		if slices.Contains(raise.Nodes, n.id) && n.filesLevel < raise.Level {
			c.w.fail("Feature Levels", "the cluster gets level %d, but the files of node %d are prepared for level %d", raise.Level, n.num, n.filesLevel)
		}
	}
}

// checkLevel checks the feature level of a replica after it has applied an entry, was started, or has received a
// snapshot.
func (c *levelChecker) checkLevel(n *node, group raft.GroupID, index raft.Index) {
	level := n.kv.GroupLevel(group)
	if group == raft.ConfigGroup {
		level = n.control.machine.State().FeatureLevel()
	}
	if level == 0 && c.w.options.Unreadable {
		// The server hides a halted replica until its repair has ended.
		return
	}
	if level > n.filesLevel {
		c.w.fail("Feature Levels", "node %d has group %d with level %d, but its files are prepared for level %d", n.num, group, level, n.filesLevel)
	}
	for higher := max(level, oldRelease) + 1; higher <= newRelease; higher++ {
		if firstIndex, isKnown := c.firstIndexOfLevel[groupLevel{group, higher}]; isKnown && index >= firstIndex {
			c.w.fail("Feature Levels", "node %d has group %d with level %d at index %d, but it had level %d at index %d", n.num, group, level, index, higher, firstIndex)
		}
	}
	if level <= oldRelease {
		return
	}
	key := groupLevel{group, level}
	if first, known := c.firstIndexOfLevel[key]; !known || index < first {
		c.firstIndexOfLevel[key] = index
	}
	if level < newRelease {
		return
	}
	if _, clusterHasLevel := c.firstIndexOfLevel[groupLevel{raft.ConfigGroup, level}]; !clusterHasLevel && group != raft.ConfigGroup {
		c.w.fail("Feature Levels", "group %d has level %d, and the cluster does not", group, level)
	}
}

// checkMembers checks that every member is prepared for the cluster's feature level.
func (c *levelChecker) checkMembers() {
	for _, leader := range c.w.nodes {
		if leader.wiped || !leader.leadsConfigGroup() {
			continue
		}
		s := leader.control.machine.State()
		for _, member := range s.Nodes {
			if n := c.w.find(member.ID); n != nil && member.State != shardmap.NodeRemoved && n.filesLevel < s.FeatureLevel() {
				c.w.fail("Feature Levels", "the cluster has level %d, but the files of its member %d are prepared for level %d", s.Level, n.num, n.filesLevel)
			}
		}
	}
}
