package client

import (
	"sync"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/protocol/wire"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// probeTimeout leaves a probe the time to give up on a frozen leader, and to ask the other replicas.
const probeTimeout = 5 * time.Second

// prober sends probes: empty reads, which make the router find the leader of a shard's group. A shard has at most one in
// progress.
type prober struct {
	client *Client
	// onEnd is called after each probe. It must not block.
	onEnd func()

	// mu guards shards.
	mu sync.Mutex
	// shards has the shards whose last probe is in progress or has failed.
	shards map[shardmap.ShardID]probeState
}

type probeState struct {
	isRunning bool
	// err is why the last probe that has ended has failed.
	err error
}

// probe starts probes for some shards. It does not wait.
func (p *prober) probe(shards []shardmap.ShardID) {
	for _, shard := range shards {
		if !p.begin(shard) {
			continue
		}
		call := newPending(wire.LeaderProbe(uint64(shard)))
		call.done = func(_ *flotillav1.Response, err error) { p.end(shard, err) }
		call.call.Urgent = true
		p.client.gate.forceEnter(opOverhead)
		p.client.start(call, opOverhead, deadline{expires: p.client.options.Clock().Add(probeTimeout)})
	}
}

// begin records the start of a probe. It returns false if one is in progress.
func (p *prober) begin(shard shardmap.ShardID) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	last := p.shards[shard]
	if p.shards == nil {
		p.shards = make(map[shardmap.ShardID]probeState)
	}
	p.shards[shard] = probeState{isRunning: true, err: last.err}
	return !last.isRunning
}

func (p *prober) end(shard shardmap.ShardID, err error) {
	p.mu.Lock()
	p.shards[shard] = probeState{err: err}
	if err == nil {
		delete(p.shards, shard)
	}
	p.mu.Unlock()
	p.onEnd()
}

// lastFailure returns why the last probe for a shard has failed, or nil.
func (p *prober) lastFailure(shard shardmap.ShardID) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.shards[shard].err
}
