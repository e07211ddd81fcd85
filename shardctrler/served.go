package shardctrler

import (
	"context"
	"time"

	"google.golang.org/grpc"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/keys/access"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

const (
	// servedEventWait is how long an order waits for its event. It must succeed while the config group is down.
	servedEventWait = time.Second
	// servedEventsMax limits the events that wait for the config group. Further orders appear only in the log.
	servedEventsMax = 256
)

// ServedShards adds an event to the cluster's event log when an operator ends the quarantine of a shard. A shard is in
// quarantine, and is not served, if its data after a move differs from its data before. The shard's group carries out the
// operator's order; this type only records who gave it.
type ServedShards struct {
	controller *Controller
	queue      chan servedEvent
}

type servedEvent struct {
	command topology.NoteServed
	author  access.Remote
	// ended is closed when the config group has answered.
	ended chan struct{}
}

// NewServedShards returns a recorder, which needs a call of Run.
func NewServedShards(c *Controller) *ServedShards {
	return &ServedShards{controller: c, queue: make(chan servedEvent, servedEventsMax)}
}

// Record adds the order of the caller in ctx to the events, unless the move has such an event. If the config group does
// not answer soon, Record returns nil, and Run keeps trying.
func (s *ServedShards) Record(ctx context.Context, shard shardmap.ShardID, move uint64) error {
	command := topology.NoteServed{Shard: shard, Move: topology.OperationID(move)}
	if hopsOf(ctx) > 0 {
		return s.attempt(ctx, command)
	}
	caller := access.CallerOf(ctx)
	author := access.Remote{OnBehalfOf: access.OnBehalfOf(caller.Name()), ClientHost: access.HostOf(caller)}
	ended := make(chan struct{})
	select {
	case s.queue <- servedEvent{command, author, ended}:
		sleep(ctx, servedEventWait, ended)
	default:
	}
	return nil
}

// Run passes the events to the config group until ctx ends.
func (s *ServedShards) Run(ctx context.Context) {
	for {
		select {
		case e := <-s.queue:
			for ctx.Err() == nil {
				if err := s.attempt(access.WithCaller(ctx, e.author), e.command); err == nil || isFinal(err) {
					break
				}
				sleep(ctx, forwardBackoffMax)
			}
			close(e.ended)
		case <-ctx.Done():
			return
		}
	}
}

func (s *ServedShards) attempt(ctx context.Context, command topology.NoteServed) error {
	c := s.controller
	_, err := forwardTo(ctx, c, func(ctx context.Context) (*flotillav1.ServeShardResponse, error) {
		state, err := c.latestState(ctx)
		if err == nil && command.Changes(state) {
			_, err = c.propose(ctx, command)
		}
		return nil, err
	}, func(ctx context.Context, conn grpc.ClientConnInterface) (*flotillav1.ServeShardResponse, error) {
		r := &flotillav1.ServeShardRequest{Shard: uint64(command.Shard), ServedMove: uint64(command.Move)}
		return flotillav1.NewMigrationClient(conn).ServeShard(ctx, r)
	})
	return err
}
