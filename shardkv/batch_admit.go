package shardkv

import (
	"context"
	"time"

	"github.com/flotilla-kv/flotilla/internal/flow/admit"
)

// These constants say how long a batch waits for memory, and for its turn on a processor.
const (
	batchMemoryWaitMax = time.Minute
	batchTurnWaitMax   = 5 * time.Second
)

// awaitMemory waits for the memory that a program of the batch lacked in an earlier run.
func (b *batchRun) awaitMemory() error {
	s := b.group.server
	b.Memory.Gate = s.options.Gate
	var owner admit.Tag
	neededBytes := 0
	for _, p := range b.Programs {
		if p.MissingMemoryBytes > neededBytes {
			owner = callOf(p.Request).owner
			neededBytes = p.MissingMemoryBytes
		}
	}
	if neededBytes == 0 {
		return nil
	}
	ctx, cancel := context.WithTimeout(s.ctx, batchMemoryWaitMax)
	defer cancel()
	return b.Memory.Wait(ctx, owner, neededBytes)
}

// awaitTurn waits for a processor if the batch has a script or another command that may
// take long. It returns the function that releases the processor. The batch runs even if the wait fails,
// because it has locked keys and may include programs of other clients.
func (b *batchRun) awaitTurn() (endTurn func()) {
	s := b.group.server
	for _, p := range b.Programs {
		if owner := callOf(p.Request).owner; p.IsLengthy && p.HasSlowCommand && owner != 0 {
			ctx, cancel := context.WithTimeout(s.ctx, batchTurnWaitMax)
			endTurn, err := takeTurn(ctx, s.options.Gate.ByTag(owner))
			cancel()
			if err == nil {
				return endTurn
			}
			break
		}
	}
	return func() {}
}
