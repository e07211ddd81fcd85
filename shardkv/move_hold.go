package shardkv

import (
	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
	"github.com/flotilla-kv/flotilla/shardkv/internal/moves"
)

// serveBacklog answers the target of a move that waits. It estimates the size of the changes since the move began, and
// says whether the shard was handed off or the move has ended.
func (p *pullRequest) serveBacklog() {
	export, known := p.export()
	switch {
	case !known:
		hasEnded, err := p.hasEnded()
		p.answer(&flotillav1.PullResponse{Ended: hasEnded}, err)
	case moves.MustNotWait(&export):
		p.propose(machine.MoveCancelExport, func() { p.done(&flotillav1.PullResponse{Ended: true}) })
	default:
		bytes, err := machine.EstimateBacklog(p.group.replica, &export)
		p.answer(&flotillav1.PullResponse{BacklogBytes: bytes, Frozen: export.Record.State == machine.ShardHandedOff}, err)
	}
}

// hasEnded reports whether the group has seen the move, and has kept the shard.
func (p *pullRequest) hasEnded() (bool, error) {
	view, err := p.group.view()
	if err != nil {
		return false, err
	}
	defer view.Close()
	record, err := machine.ReadShard(view, shardmap.ShardID(p.GetShard()))
	return record.State == machine.ShardOwned && record.Migration == machine.MigrationID(p.GetMigration()), err
}
