package shardkv

import (
	"context"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/admit"
)

// These constants say how long a batch waits for memory and for a processor.
const (
	batchMemoryWaitMax = time.Minute
	batchTurnWaitMax   = 5 * time.Second
)

// awaitMemory waits for the memory that a program of the batch lacked in an earlier run.
func (b *batchRun) awaitMemory() error {
	s := b.group.server
	b.Memory.Gate = s.options.Gate
	var owner admit.Tag
	need := 0
	for _, p := range b.Programs {
		if p.LacksMemory > need {
			owner = callOf(p.Request).owner
			need = p.LacksMemory
		}
	}
	if need == 0 {
		return nil
	}
	ctx, cancel := context.WithTimeout(s.ctx, batchMemoryWaitMax)
	defer cancel()
	return b.Memory.Wait(ctx, owner, need)
}

// awaitTurn waits for a processor if the batch has a script or another command that may
// take long. The batch holds keys and may serve other clients too. So it runs even if the
// wait fails.
func (b *batchRun) awaitTurn() (end func()) {
	s := b.group.server
	for _, p := range b.Programs {
		if owner := callOf(p.Request).owner; p.Lengthy && p.Slow && owner != 0 {
			ctx, cancel := context.WithTimeout(s.ctx, batchTurnWaitMax)
			end, err := takeTurn(ctx, s.options.Gate.ByTag(owner))
			cancel()
			if err == nil {
				return end
			}
			break
		}
	}
	return func() {}
}
