package processes

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/raft"
)

// Move is a move of a shard that a test follows while it runs.
type Move struct {
	Shard, Source, Target uint64

	c  *Cluster
	id uint64
}

// StartMove orders the shard of a key to move to the other one of the groups 2 and 3.
func StartMove(c *Cluster, key string) *Move {
	c.t.Helper()
	m := &Move{c: c}
	m.Shard, m.Source = c.Locate(key)
	m.Target = 2 + 3 - m.Source
	ctx, cancel := context.WithTimeout(c.t.Context(), wait.Deadline)
	defer cancel()
	admin := c.ClusterClient(c.Leader(uint64(raft.ConfigGroup)))
	response, err := admin.MoveShard(ctx, &flotillav1.MoveShardRequest{Shard: m.Shard, ToGroup: m.Target})
	if err != nil {
		c.t.Fatalf("move shard %d to group %d: %v", m.Shard, m.Target, err)
	}
	m.id = response.MoveId
	return m
}

// Progress returns the present state of the move.
func (m *Move) Progress() *flotillav1.Move {
	m.c.t.Helper()
	return m.WaitUntil("the move is listed", func(*flotillav1.Move) bool { return true })
}

// WaitUntil waits until the state of the move meets the condition, and returns that state.
func (m *Move) WaitUntil(description string, condition func(*flotillav1.Move) bool) (state *flotillav1.Move) {
	m.c.t.Helper()
	wait.NoError(m.c.t, func() (err error) {
		if state, err = m.ask(); err != nil || condition(state) {
			return err
		}
		err = fmt.Errorf("still waiting: %s: %v", description, state)
		if state.Ended != "" {
			return wait.Permanent(err)
		}
		return err
	})
	return state
}

func (m *Move) ask() (*flotillav1.Move, error) {
	ctx, cancel := context.WithTimeout(m.c.t.Context(), 10*time.Second)
	defer cancel()
	response, err := m.c.ClusterClient(m.c.RunningNodes()[0]).ListMoves(ctx, new(flotillav1.ListMovesRequest))
	i := slices.IndexFunc(response.GetMoves(), func(listed *flotillav1.Move) bool { return listed.Id == m.id })
	if i < 0 {
		return nil, errors.Join(fmt.Errorf("move %d is not listed", m.id), err)
	}
	return response.Moves[i], nil
}

// WaitCopies waits until the first copy of the shard has made further progress. It fails the test if the move is past that
// copy, so the caller must have set a low copy-rate.
func (m *Move) WaitCopies() {
	m.c.t.Helper()
	isCopying := func(state *flotillav1.Move) bool { return state.Phase == "importing" && state.BytesDone >= 0 }
	before := m.WaitUntil("the move copies", isCopying)
	m.WaitUntil("the copy advances", func(state *flotillav1.Move) bool { return isCopying(state) && state.BytesDone > before.BytesDone })
}

// WaitVerified waits for the end of the move, and fails the test unless it has succeeded.
func (m *Move) WaitVerified() {
	m.c.t.Helper()
	state := m.WaitUntil("the move ends", func(state *flotillav1.Move) bool { return state.Ended != "" })
	if state.Phase != "done" || !state.Verified {
		m.c.t.Fatalf("the move has ended as %v", state)
	}
}

// TransferLeader makes a node the leader of a group, and waits until it is.
func TransferLeader(c *Cluster, group uint64, node int) {
	c.t.Helper()
	wait.NoError(c.t, func() error {
		if c.Leader(group) == node {
			return nil
		}
		// The order is refused while the node's replica catches up.
		_, err := c.TryRun(c.t.Context(), "group", "transfer-leader", fmt.Sprint(group), c.Nodes[node].Name)
		return errors.Join(fmt.Errorf("%s does not lead group %d", c.Nodes[node].Name, group), err)
	})
}
