package sim

import (
	"fmt"
	"math/rand/v2"
	"time"

	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/multiraft"
	"github.com/flotilla-kv/flotilla/shardctrler/ctrltest"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// maxGroups limits the number of groups in a run.
const maxGroups = 6

// operate issues a random operator command, which the config group may refuse.
func (w *world) operate() {
	var leader *node
	for _, n := range w.upNodes() {
		if n.host != nil && n.leadsConfigGroup() {
			leader = n
		}
	}
	if leader == nil || len(leader.control.machine.State().Configs) == 0 {
		return
	}
	command := w.drawCommand(leader)
	if command == nil {
		return
	}
	w.note("order", leader.num, 0, 0, func() string { return fmt.Sprintf("%T%+v", command, command) })
	leader.host.ProposeUrgent(raft.ConfigGroup, ctrltest.EncodeCommand(command), func(r multiraft.Result) {
		if _, refused := r.Value.(error); r.Err != nil || refused {
			return
		}
		switch command.(type) {
		case ctrltest.OrderMove:
			w.counts.Moves++
		case ctrltest.CancelMove:
			w.counts.Cancels++
		case ctrltest.AddGroups:
			w.counts.Joins++
		case ctrltest.RemoveGroup:
			w.counts.Leaves++
		case ctrltest.DrainNode:
			w.counts.Drains++
		}
		w.note("ordered", leader.num, 0, 0, nil)
	})
	leader.runUntilIdle()
}

// drawCommand draws an operator command. It may return nil.
func (w *world) drawCommand(leader *node) ctrltest.Command {
	state := leader.control.machine.State()
	if state.Has(protocol.Serving) && w.chance(20) {
		return drawHold(w.rng)
	}
	group := state.Groups[w.rng.IntN(len(state.Groups))].ID
	switch roll := w.rng.IntN(100); {
	case roll < 60 || w.profile.replicas > 3:
		key := fmt.Sprint(string("rcl"[w.rng.IntN(3)]), w.rng.IntN(w.profile.keys))
		return ctrltest.OrderMove{Shard: shardmap.Shard([]byte(key), w.profile.shards), To: group}
	case roll < 75:
		if n := len(state.Moves); n > 0 {
			return ctrltest.CancelMove{Move: state.Moves[n-1-w.rng.IntN(min(n, 3))].ID}
		}
	case roll < 82:
		var observed ctrltest.Observed
		for _, n := range state.Nodes {
			observed.Nodes = append(observed.Nodes, ctrltest.ObservedNode{ID: n.ID, Alive: leader.Alive(n.ID)})
		}
		if command, err := ctrltest.AddGroupsCommand(state, observed, 1 /* groups */, 0 /* config */); err == nil && len(state.Groups) < maxGroups {
			return command
		}
	case roll < 88:
		return ctrltest.RemoveGroup{Group: group}
	default:
		return ctrltest.DrainNode{Node: state.Nodes[w.rng.IntN(len(state.Nodes))].ID, Back: w.chance(60)}
	}
	return nil
}

// drawHold draws a command that pauses, resumes or cancels the copies. A pause and a cancellation end by themselves
// soon after the faults.
func drawHold(rng *rand.Rand) ctrltest.Command {
	length := time.Duration(1+rng.IntN(3)) * time.Second
	commands := []ctrltest.Command{ctrltest.PauseMoves{For: length}, ctrltest.ResumeMoves{}, ctrltest.CancelAllMoves{For: length}}
	return commands[drawIndex(rng, []int{2, 2, 1})]
}
