package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"strconv"
	"time"

	"github.com/spf13/cobra"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/bytesize"
	"github.com/flotilla-kv/flotilla/internal/base/phrase"
	"github.com/flotilla-kv/flotilla/internal/ops/admin"
	"github.com/flotilla-kv/flotilla/internal/ops/goal"
	"github.com/flotilla-kv/flotilla/internal/ops/report"
)

func parseNumber(argName, text string) (uint64, error) {
	n, err := strconv.ParseUint(text, 10, 64)
	if err != nil {
		return 0, usagef("%s %q: want a number", argName, text)
	}
	return n, nil
}

func newMoveCommand(g *globals) *cobra.Command {
	return newParentCommand("move", "List, await, pause and cancel moves",
		`List, await, pause and cancel the moves of shards and the copies of replicas.
"flotilla shard move" starts a move.`,
		newMoveListCommand(g), newMoveWaitCommand(g), newMovePauseCommand(g), newMoveResumeCommand(g),
		newMoveCancelCommand(g), newMoveFinishCommand(g))
}

func printMoves(out io.Writer, moves []*flotillav1.Move) error {
	t := newTable(out, "move", "shard", "from", "to", "phase", "bytes", "pause", "verified", "waiting for")
	for _, m := range moves {
		pause, waiting := "-", m.WaitingFor
		if m.PauseUs > 0 {
			pause = (time.Duration(m.PauseUs) * time.Microsecond).Round(10 * time.Microsecond).String()
		}
		waiting = cmp.Or(waiting, "-")
		t.row(m.Id, m.Shard, m.From, m.To, m.Phase, moveProgress(m)+rateText(m, time.Now()), pause, m.Verified, waiting)
	}
	return t.flush()
}

// rateText returns a move's rate, or "" if it is not known.
func rateText(m *flotillav1.Move, now time.Time) string {
	if r := bytesPerSecond(m, now); r > 0 {
		return fmt.Sprintf(" at %s/s", bytesize.Text(r))
	}
	return ""
}

// bytesPerSecond returns the average bytes per second that a move has copied. It returns -1 if the move has ended, is
// verifying its copy, has copied nothing, or began less than a second ago.
func bytesPerSecond(m *flotillav1.Move, now time.Time) int64 {
	began, err := time.Parse(time.RFC3339, cmp.Or(m.Begun, m.Started))
	took := now.Sub(began)
	if err != nil || m.Ended != "" || m.Phase == "verifying" || m.BytesDone <= 0 || took < time.Second {
		return -1
	}
	return int64(float64(m.BytesDone) / took.Seconds())
}

// moveProgress describes how many of a move's bytes have been copied.
func moveProgress(m *flotillav1.Move) string {
	switch {
	case m.BytesDone < 0 && m.BytesTotal < 0:
		return "-"
	case m.BytesTotal < 0:
		return bytesize.Text(m.BytesDone)
	case m.BytesDone < 0 || m.BytesDone >= m.BytesTotal:
		return bytesize.Text(m.BytesTotal)
	}
	return fmt.Sprintf("%s of %s", bytesize.Text(m.BytesDone), bytesize.Text(m.BytesTotal))
}

// pollInterval is the interval at which a waiting command polls the cluster.
const pollInterval = 200 * time.Millisecond

func newMoveWaitCommand(g *globals) *cobra.Command {
	var timeout time.Duration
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
				return usagef("--balanced waits for all moves, and takes no IDs")
			}
			var ids []uint64
			for _, arg := range args {
				id, err := parseNumber("ID", arg)
				if err != nil {
					return err
				}
				ids = append(ids, id)
			}
			ctx := c.Context()
			if err := checkNotNegative("--timeout", timeout); err != nil {
				return err
			}
			if timeout > 0 {
				var cancel context.CancelFunc
				ctx, cancel = context.WithTimeout(ctx, timeout)
				defer cancel()
			}
			if balanced {
				return waitBalanced(ctx, g, c.OutOrStdout(), newWaitView(c.ErrOrStderr()))
			}
			return waitMoves(ctx, g, ids, newWaitView(c.ErrOrStderr()))
		},
	}
	wait.Flags().DurationVar(&timeout, "timeout", 0, "give up after this time (0 means never)")
	wait.Flags().BoolVar(&balanced, "balanced", false, "wait until the planner has nothing left to do")
	return wait
}

// waitMoves waits for the moves with the given IDs. Without IDs, it waits until no move is in progress or planned.
func waitMoves(ctx context.Context, g *globals, ids []uint64, view *waitView) error {
	defer view.clear()
	awaited := make(map[uint64]bool)
	for {
		moves, planned, err := g.cluster.Moves(ctx, false /* brief */)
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
		view.refresh(ctx, g)
		view.draw(report.ConvertAll(unfinished, moveLine)...)
		select {
		case <-ctx.Done():
			if len(unfinished) == 0 {
				return errors.New(phrase.Sprintf("stopped waiting: %d shards are still waiting for a move to start; flotilla status says why", planned))
			}
			return errors.New(phrase.Sprintf("stopped waiting: %d moves are not complete; the first is %s", len(unfinished), describeMove(unfinished[0])))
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

func newMoveFinishCommand(g *globals) *cobra.Command {
	command := &cobra.Command{
		Use:   "finish ID",
		Short: "End a move that keeps its old copies, and delete them",
		Long: `A move deletes the old copies of its shard only if a majority of them agrees
with the new copy. Otherwise it keeps them, and "flotilla status" warns. The
new group serves the shard meanwhile, but the shard cannot move again.

If nodes of the old group are down, start them: the move may then finish by
itself. If not, the new group may have wrong values. The log of its leader
names the first key that differs. Correct the keys, or restore them from a
backup. Then run this command, which deletes the old copies for good.`,
		Example: "  flotilla move finish 12 --accept-loss",
		Args:    checkArgs,
	}
	acceptLoss := command.Flags().Bool("accept-loss", false, "delete the old copies, although they may be the only right ones")
	command.RunE = func(c *cobra.Command, args []string) error {
		id, err := parseNumber("ID", args[0])
		if err != nil {
			return err
		}
		if !*acceptLoss {
			return fmt.Errorf("nothing was changed; add --accept-loss to delete the old copies of move %d, "+
				"which may be the only right ones", id)
		}
		change := &flotillav1.ChangeClusterRequest{Change: &flotillav1.ChangeClusterRequest_FinishMove{FinishMove: id}}
		if _, err := admin.Call(c.Context(), &g.cluster, flotillav1.ClusterClient.ChangeCluster, change); err != nil {
			return err
		}
		fmt.Fprintf(c.OutOrStdout(), "move %d deletes its old copies; flotilla move wait %d waits for that\n", id, id)
		g.order.Move = id
		g.pursue(goal.MoveEnded(id))
		return nil
	}
	return asOrder(g, command, "the old copies are deleted")
}
