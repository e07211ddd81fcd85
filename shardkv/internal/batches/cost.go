package batches

import (
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/cost"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// Each run of a program is timed, even if it has to be repeated. A command of a frame is timed only from the moment that
// it begins a script, or has read more than untimedPagesMax pages. So small commands read no clock.

// untimedPagesMax is enough to find one element in a very large collection.
const untimedPagesMax = 8

// Account is charged for the processor time of a program.
type Account interface {
	// Charge gets the index of the command in its frame, or 0 for other programs.
	Charge(command int, shard shardmap.ShardID, used time.Duration)
}

// charge ends the timing of a run.
func (p *Program) charge(env *Env) {
	if used := stopwatchOf(env).Stop(); used >= cost.TimedMin && p.Account != nil {
		p.Account.Charge(p.indexInFrame, p.Shard, used)
	}
}
