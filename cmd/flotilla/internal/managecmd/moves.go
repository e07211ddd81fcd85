package managecmd

import (
	"context"
	"fmt"
	"time"

	"github.com/spf13/cobra"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/goal"
	"github.com/flotilla-kv/flotilla/internal/base/phrase"
	"github.com/flotilla-kv/flotilla/internal/ops/admin"
	"github.com/flotilla-kv/flotilla/internal/ops/report"
)

func NewMoveCommand(g *cli.Globals) *cobra.Command {
	return cli.NewParentCommand("move", "List, await, pause and cancel moves",
		`List, await, pause and cancel the moves of shards and the copies of replicas.
"flotilla shard move" starts a move.`,
		newMoveListCommand(g), newMoveWaitCommand(g), newMovePauseCommand(g), newMoveResumeCommand(g),
		newMoveCancelCommand(g), newMoveFinishCommand(g))
}

// pollInterval is the interval at which a waiting command polls the cluster.
const pollInterval = 200 * time.Millisecond

func newMoveWaitCommand(g *cli.Globals) *cobra.Command {
	var balanced bool
	wait := &cobra.Command{
		Use:   "wait [ID...]",
		Short: "Wait until moves are complete, or until the cluster is balanced",
		Long: `Wait until the moves with these IDs are complete and their copies are verified.
Without IDs, wait until no move is in progress or planned.

The exit code is 1 if a move was cancelled or failed. Without IDs, a cancelled
move is ignored if it had not started or if its shard has moved since.

With --balanced, wait until the planner has nothing left to do. That includes
new replicas, changes of leaders, and the work for nodes that have just joined.
The command shows the progress and what blocks it. The exit code is 1 if a
pause or a cancellation holds work back.`,
		Example: `  flotilla move wait 12
  flotilla move wait --balanced --timeout 2h`,
		RunE: func(c *cobra.Command, args []string) error {
			if balanced && len(args) > 0 {
				return cli.Usagef("--balanced waits for all moves, and takes no IDs")
			}
			var ids []uint64
			for _, arg := range args {
				id, err := cli.ParseNumber("ID", arg)
				if err != nil {
					return err
				}
				ids = append(ids, id)
			}
			view := cli.NewWaitView(c.ErrOrStderr())
			if balanced {
				return g.Order.End(waitBalanced(c.Context(), g, c.OutOrStdout(), view))
			}
			if len(ids) == 1 {
				g.Order.Move = ids[0]
			}
			return g.Order.End(waitMoves(c.Context(), g, ids, view))
		},
	}
	wait.Flags().BoolVar(&balanced, "balanced", false, "wait until the planner has nothing left to do")
	return cli.AsWait(g, wait)
}

// waitMoves waits for the moves with the given IDs. Without IDs, it waits until no move is in progress or planned.
func waitMoves(ctx context.Context, g *cli.Globals, ids []uint64, view *cli.WaitView) error {
	defer view.Clear()
	awaited := make(map[uint64]bool)
	for {
		moves, planned, err := g.Cluster.Moves(ctx, false /* brief */)
		if err != nil {
			return err
		}
		unfinished, err := unfinishedMoves(moves, ids)
		allFinished := len(unfinished) == 0 && len(ids) > 0
		if err != nil || allFinished {
			return err
		}
		for _, m := range unfinished {
			awaited[m.Id] = true
		}
		if len(unfinished) == 0 && planned == 0 {
			return checkCompleted(moves, awaited)
		}
		view.Refresh(ctx, g)
		view.Draw(report.ConvertAll(unfinished, cli.MoveLine)...)
		select {
		case <-ctx.Done():
			if len(unfinished) == 0 {
				return fmt.Errorf("stopped waiting: %s still waiting for a move to start; flotilla status says why", phrase.Plural(planned, "shard is", "shards are"))
			}
			return fmt.Errorf("stopped waiting: %s not complete; the first is %s", phrase.Plural(len(unfinished), "move is", "moves are"), describeMove(unfinished[0]))
		case <-time.After(pollInterval):
		}
	}
}

// unfinishedMoves returns the moves in ids that have not ended, or all such moves if ids is empty. It returns an error
// if a move in ids is unknown, or has ended without completing.
func unfinishedMoves(moves []*flotillav1.Move, ids []uint64) (unfinished []*flotillav1.Move, err error) {
	moveByID := make(map[uint64]*flotillav1.Move, len(moves))
	for _, m := range moves {
		moveByID[m.Id] = m
		if len(ids) == 0 && m.Ended == "" {
			unfinished = append(unfinished, m)
		}
	}
	for _, id := range ids {
		m := moveByID[id]
		switch {
		case m == nil:
			return nil, fmt.Errorf("no move %d: only recent moves are kept, see flotilla move list", id)
		case m.Ended == "":
			unfinished = append(unfinished, m)
		case !isDone(m):
			return nil, fmt.Errorf("move %d did not complete: it is %s", id, m.Phase)
		}
	}
	return unfinished, nil
}

// isDone reports whether a move has completed. After flotilla move finish, it is done without being verified.
func isDone(m *flotillav1.Move) bool { return m.Verified || m.Phase == "done" }

// checkCompleted returns an error if a move had started but did not complete, unless a later move of the same shard
// replaced it. It checks only the moves whose IDs are in the set awaited.
func checkCompleted(moves []*flotillav1.Move, awaited map[uint64]bool) error {
	lastMoveOfShard := make(map[uint64]uint64)
	for _, m := range moves {
		lastMoveOfShard[m.Shard] = max(lastMoveOfShard[m.Shard], m.Id)
	}
	for _, m := range moves {
		if awaited[m.Id] && m.Begun != "" && !isDone(m) && lastMoveOfShard[m.Shard] == m.Id {
			return fmt.Errorf("move %d did not complete: it is %s", m.Id, m.Phase)
		}
	}
	return nil
}

func describeMove(m *flotillav1.Move) string {
	text := fmt.Sprintf("move %d (shard %d, group %d to %d): %s", m.Id, m.Shard, m.From, m.To, m.Phase)
	if m.WaitingFor != "" {
		text += ", waiting for " + m.WaitingFor
	}
	return text
}

func newMoveFinishCommand(g *cli.Globals) *cobra.Command {
	command := &cobra.Command{
		Use:   "finish ID",
		Short: "End a move that keeps its old copies, and delete them",
		Long: `A move deletes the old copies of its shard only if a majority of them agrees
with the new copy. Otherwise it keeps them, the shard cannot move again, and
"flotilla status" says why.

If nodes of the old group are down, start them: the move may then finish by
itself. If the copies differ, the shard is in quarantine: begin with
"flotilla shard serve --help".

This command deletes the old copies for good. It also ends a quarantine, so
clients then see the new copy, right or wrong.`,
		Example: "  flotilla move finish 12 --accept-loss",
		Args:    cli.CheckArgs,
	}
	acceptLoss := command.Flags().Bool("accept-loss", false, "delete the old copies, although they may be the only right ones")
	command.RunE = func(c *cobra.Command, args []string) error {
		id, err := cli.ParseNumber("ID", args[0])
		if err != nil {
			return err
		}
		if !*acceptLoss {
			return fmt.Errorf("nothing was changed; add --accept-loss to delete the old copies of move %d, "+
				"which may be the only right ones", id)
		}
		change := &flotillav1.ChangeClusterRequest{Change: &flotillav1.ChangeClusterRequest_FinishMove{FinishMove: id}}
		if _, err := admin.Call(c.Context(), &g.Cluster, flotillav1.ClusterClient.ChangeCluster, change); err != nil {
			return err
		}
		fmt.Fprintf(c.OutOrStdout(), "move %d deletes its old copies; flotilla move wait %d waits for that\n", id, id)
		g.Order.Move = id
		g.Pursue(goal.MoveEnded(id))
		return nil
	}
	return cli.AsOrder(g, command, "the old copies are deleted")
}
