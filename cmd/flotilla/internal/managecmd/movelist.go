package managecmd

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"slices"
	"time"

	"github.com/spf13/cobra"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-kv/flotilla/internal/base/bytesize"
	"github.com/flotilla-kv/flotilla/internal/base/tick"
	"github.com/flotilla-kv/flotilla/internal/ops/report"
)

// forecastWaitMax is how long move list --forecast waits for the forecast, which takes seconds in a large cluster.
const forecastWaitMax = time.Minute

// moveListFlags holds the flags of flotilla move list.
type moveListFlags struct {
	queue, forecast bool
}

func newMoveListCommand(g *cli.Globals) *cobra.Command {
	var flags moveListFlags
	command := cli.WithOutput(g, &cobra.Command{
		Use:   "list",
		Short: "List recent moves, and the queue of all copies",
		Long: `List the latest moves that have ended, newest last, and then the queue of all
copies of shards and replicas, most urgent first.

PAUSE is how long no group served the shard. VERIFIED is true after the copy
was compared with the original. STAGE is one of these:

  running   the copy is under way
  waiting   the copy is due, and DETAIL says what it waits for
  forecast  the planner will order the copy if nothing changes

With -o json, the output lists the moves of shards that have an ID, whether or
not they have ended. With --queue or --forecast, it lists the queue instead.`,
		Example: `  flotilla move list
  flotilla move list --forecast -o json`,
	}, flags.fetch, flags.toJSON, flags.print)
	command.Flags().BoolVar(&flags.queue, "queue", false, "list only the running and waiting copies of shards and replicas")
	command.Flags().BoolVar(&flags.forecast, "forecast", false, "like --queue, and also list the forecast")
	return command
}

func (f *moveListFlags) onlyQueue() bool { return f.queue || f.forecast }

// moveListing is what flotilla move list shows.
type moveListing struct {
	moves []*flotillav1.Move
	// queue is nil if it is not needed.
	queue *flotillav1.ListCopiesResponse
}

// fetch requests the queue before the moves, so that a move that ends in between is not missing from both.
func (f *moveListFlags) fetch(ctx context.Context, g *cli.Globals, _ []string) (l moveListing, err error) {
	switch {
	case f.forecast:
		l.queue, err = awaitForecast(ctx, g)
	case f.queue:
		l.queue, err = g.Cluster.Copies(ctx, new(flotillav1.ListCopiesRequest))
	case g.Output != "json":
		l.queue, err = g.Cluster.Copies(ctx, &flotillav1.ListCopiesRequest{Forecast: true})
	}
	if err != nil {
		return l, err
	}
	l.moves, _, err = g.Cluster.Moves(ctx, false /* brief */)
	return l, err
}

// awaitForecast returns the queue with a complete forecast.
func awaitForecast(ctx context.Context, g *cli.Globals) (*flotillav1.ListCopiesResponse, error) {
	for began := time.Now(); time.Since(began) < forecastWaitMax; {
		queue, err := g.Cluster.Copies(ctx, &flotillav1.ListCopiesRequest{Forecast: true})
		if err != nil || !queue.ForecastPending {
			return queue, err
		}
		if err := tick.Sleep(ctx, pollInterval); err != nil {
			return nil, err
		}
	}
	return nil, fmt.Errorf("the forecast was not ready after %v: use --queue to list the other copies", forecastWaitMax)
}

// listedCopy is a copy in the queue. Its field move is nil unless it is a shard with a move.
type listedCopy struct {
	*flotillav1.QueuedCopy
	move *flotillav1.Move
}

// copies returns the queue, with the details of the moves.
func (l moveListing) copies() []listedCopy {
	moveByID := make(map[uint64]*flotillav1.Move, len(l.moves))
	for _, m := range l.moves {
		moveByID[m.Id] = m
	}
	return report.ConvertAll(l.queue.GetCopies(), func(c *flotillav1.QueuedCopy) listedCopy { return listedCopy{c, moveByID[c.Move]} })
}

// movesOutsideQueue returns the moves that the queue does not list. These have ended, or are newer than the queue.
func (l moveListing) movesOutsideQueue() []*flotillav1.Move {
	isQueued := make(map[uint64]bool)
	for _, c := range l.queue.GetCopies() {
		isQueued[c.Move] = true
	}
	return slices.DeleteFunc(slices.Clone(l.moves), func(m *flotillav1.Move) bool { return isQueued[m.Id] })
}

func (f *moveListFlags) print(out io.Writer, l moveListing) error {
	moves, copies := l.movesOutsideQueue(), l.copies()
	if !f.onlyQueue() && (len(moves) > 0 || len(copies) == 0) {
		if err := cli.PrintMoves(out, moves); err != nil {
			return err
		}
		fmt.Fprintln(out)
	}
	if len(copies) > 0 {
		t := cli.NewTable(out, "stage", "urgency", "move", "copy", "from", "to", "bytes", "detail")
		for _, c := range copies {
			subject, from, to := c.route()
			t.Row(report.StageName(c.Stage), cmp.Or(c.Urgency, "-"), cli.IDText(c.Move), subject, from, to, c.bytesText(), cmp.Or(c.detail(), "-"))
		}
		if err := t.Flush(); err != nil {
			return err
		}
		fmt.Fprintln(out)
	}
	printQueueSummary(out, l.queue)
	return nil
}

// printQueueSummary prints the counts, and what holds up the queue. Work under way needs no mention, because the table
// shows it, but it does not show that the pace slows copies.
func printQueueSummary(out io.Writer, q *flotillav1.ListCopiesResponse) {
	if q.Balanced {
		printBalanced(out, q)
		return
	}
	fmt.Fprintln(out, cmp.Or(report.QueueText(q), "nothing is being copied"))
	if q.ForecastPending {
		fmt.Fprintln(out, "the forecast is still being made; --forecast waits for it")
	}
	isRunning := q.Shards.GetRunning()+q.Replicas.GetRunning() > 0
	for _, o := range q.Obstacles {
		if o.Kind != flotillav1.BalanceObstacle_KIND_BUSY || !isRunning || o.Cause == "pace" {
			fmt.Fprintln(out, report.Printable(o.Text))
		}
	}
}

// route says what is copied, from where, and to where.
func (c listedCopy) route() (subject, from, to string) {
	if c.Shard != nil {
		return fmt.Sprintf("shard %d", *c.Shard), fmt.Sprintf("group %d", c.FromGroup), fmt.Sprintf("group %d", c.Group)
	}
	return "replica", fmt.Sprintf("group %d", c.Group), cmp.Or(c.NodeName, "-")
}

func (c listedCopy) bytesText() string {
	if m := c.move; m != nil && (m.BytesDone >= 0 || m.BytesTotal >= 0) {
		if c.Stage == flotillav1.QueuedCopy_STAGE_WAITING {
			return cli.MoveProgress(m)
		}
		return cli.MoveProgress(m) + cli.RateText(m, time.Now())
	}
	switch {
	case c.BytesDone > 0 && c.BytesDone < c.BytesTotal:
		return fmt.Sprintf("%s of %s", bytesize.Text(c.BytesDone), bytesize.Text(c.BytesTotal))
	case c.BytesDone+c.BytesTotal > 0:
		return bytesize.Text(max(c.BytesDone, c.BytesTotal))
	}
	return "-"
}

// waitingFor says what a copy waits for. Even a running move may wait, for example for a leader.
func (c listedCopy) waitingFor() string { return cmp.Or(c.WaitingFor, c.move.GetWaitingFor()) }

func (c listedCopy) detail() string {
	switch {
	case c.Stage == flotillav1.QueuedCopy_STAGE_WAITING:
		return "waits for " + c.waitingFor()
	case c.waitingFor() != "":
		return c.move.GetPhase() + ", waits for " + c.waitingFor()
	}
	return c.move.GetPhase()
}

// CopyJSON is an element of the output of flotilla move list --queue. A field is null if it does not apply or is not
// known yet.
type CopyJSON struct {
	// Kind is "shard" or "replica".
	Kind    string `json:"kind"`
	Stage   string `json:"stage"`
	Urgency string `json:"urgency"`
	// Shard moves from FromGroup to Group. A replica of Group is copied to Node.
	Shard      *uint64 `json:"shard"`
	FromGroup  *uint64 `json:"from_group"`
	Group      uint64  `json:"group"`
	Node       *uint64 `json:"node"`
	NodeName   string  `json:"node_name"`
	WaitingFor string  `json:"waiting_for"`
	BytesDone  uint64  `json:"bytes_done"`
	// BytesTotal is an estimate.
	BytesTotal uint64        `json:"bytes_total"`
	Move       *cli.MoveJSON `json:"move"`
}

func (f *moveListFlags) toJSON(l moveListing) any {
	if !f.onlyQueue() {
		return report.ConvertAll(l.moves, cli.ToMoveJSON)
	}
	return report.ConvertAll(l.copies(), toCopyJSON)
}

func toCopyJSON(c listedCopy) CopyJSON {
	j := CopyJSON{Kind: "replica", Stage: report.StageName(c.Stage), Urgency: c.Urgency, Group: c.Group, NodeName: c.NodeName,
		WaitingFor: c.waitingFor(), BytesDone: c.BytesDone, BytesTotal: c.BytesTotal}
	if c.Shard != nil {
		j.Kind, j.Shard, j.FromGroup = "shard", c.Shard, &c.FromGroup
	}
	if c.NodeId != 0 {
		j.Node = &c.NodeId
	}
	if m := c.move; m != nil {
		j.Move = new(cli.ToMoveJSON(m))
		j.BytesDone = uint64(max(0, m.BytesDone))
		if m.BytesTotal >= 0 {
			j.BytesTotal = uint64(m.BytesTotal)
		}
	}
	return j
}
