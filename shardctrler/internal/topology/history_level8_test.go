package topology

import (
	"fmt"

	"github.com/flotilla-kv/flotilla/internal/base/nodename"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// drawLevel8 adds the commands of release 0.8.0.
func drawLevel8(h *history, c Command) Command {
	if len(h.state.Configs) == 0 {
		return c
	}
	if h.intN(25) == 0 {
		return drawSuccession(h)
	}
	if shard := h.shard(); h.intN(50) == 0 && int(shard) < len(h.state.Shards) {
		// This keeps the shard's group, if that is being removed.
		b := Rebalance{Config: h.state.Config().Num, Shards: []Reassigned{{Shard: shard, To: h.state.Shards[shard].Group}}}
		return Commit{Operations: []Operation{{Reason: "reason", Body: b}}}
	}
	switch h.intN(100) {
	case 0:
		return h.asOrder(MissingRights{Users: h.intN(2) == 0, Enforcement: h.intN(2) == 0})
	case 1:
		return h.asOrder(Set{Name: SettingKeyspaceEvents, Text: pick(h, []string{"", "AKE", "Ex", "?"})})
	case 2:
		return h.asOrder(Set{Name: SettingCopyMinRate, Number: pick(h, []uint64{0, 1, 50 << 20, 1 << 41})})
	}
	return c
}

// drawSuccession draws a successor of a node, the return of a node, or the removal of its record.
func drawSuccession(h *history) Command {
	n := pick(h, h.state.Nodes)
	r := n.Registration
	r.Name, _ = nodename.Original(n.Name, uint64(n.ID))
	switch h.intN(4) {
	case 0:
		r.RandomID = fmt.Sprint("successor-", h.drawCount)
		return Register{Registration: r, Highest: h.level}
	case 1:
		return Register{Node: n.ID, Registration: r, Highest: h.level}
	}
	state := pick(h, []shardmap.NodeState{shardmap.NodeDown, shardmap.NodeRemoved})
	return Commit{Operations: []Operation{{Reason: "reason", Body: SetNodeState{Node: n.ID, State: state}}}}
}
