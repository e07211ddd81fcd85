package measurecmd

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-kv/flotilla/internal/base/bytesize"
	"github.com/flotilla-kv/flotilla/internal/ops/bench"
)

// duringMoves runs flotilla bench --during-moves.
func (o *benchOptions) duringMoves(ctx context.Context, out, progress io.Writer) error {
	c, err := o.Cluster.NewKV(client.Options{CallsMax: 2*o.Clients*o.Pipeline + extraCalls})
	if err != nil {
		return err
	}
	defer c.Close()
	if err := o.Cluster.WaitMap(ctx, c); err != nil {
		return err
	}
	m := c.Map()
	if len(bench.ServingGroups(m)) < 2 {
		return errors.New("--during-moves needs two groups and there is only one: run flotilla group add")
	}
	if err := o.refuseForeignKeys(ctx, c); err != nil {
		return err
	}
	writtenKeys := bench.NewWrittenKeys(o.Keys)
	defer o.deleteKeys(c, writtenKeys, progress, bench.MovingKeys()...)
	if err := bench.Prepare(ctx, writtenKeys.Wrap(c), o.Workload); err != nil {
		return o.Cluster.Explain(ctx, err)
	}
	b := &bench.MoveBench{
		Cluster: &o.Cluster, Client: c, Store: writtenKeys.Wrap(c), Workload: o.Workload, Moves: o.moveCount, Progress: progress,
	}
	result, err := b.Run(ctx, m)
	if err != nil {
		return err
	}
	if o.Output == "json" {
		return cli.WriteJSON(out, result)
	}
	return printMovesResult(out, result)
}

func printMovesResult(out io.Writer, r bench.MovesResult) error {
	t := cli.NewTable(out, "", "p50", "max")
	t.Row("pause as the cluster reports it", micros(r.PauseP50us), micros(r.PauseMaxUs))
	t.Row("pause as clients see it", micros(r.ClientsP50us), micros(r.ClientsMaxUs))
	t.Row("longest wait during a move", micros(r.GapP50us), micros(r.GapMaxUs))
	t.Row("longest wait in 500 ms without a move", micros(r.GapBeforeP50us), micros(r.GapBeforeMaxUs))
	t.Row("duration of a move", time.Duration(r.MoveP50ms)*time.Millisecond, time.Duration(r.MoveMaxMs)*time.Millisecond)
	if err := t.Flush(); err != nil {
		return err
	}
	fmt.Fprintln(out)
	t = cli.NewTable(out, "requests per second", "before", "during", "after", "part")
	addRates := func(label string, before, during, after float64) {
		t.Row(label, fmt.Sprintf("%.0f", before), fmt.Sprintf("%.0f", during), fmt.Sprintf("%.0f", after), fmt.Sprintf("%.2f", 2*during/(before+after)))
	}
	addRates("on the moving shard", r.ShardBefore, r.ShardDuring, r.ShardAfter)
	addRates("on the other shards", r.OthersBefore, r.OthersDuring, r.OthersAfter)
	if err := t.Flush(); err != nil {
		return err
	}
	_, err := fmt.Fprintf(out, "\n%d moves, %d verified, of %s each; %d increments acknowledged, %d failed, %d lost, %d duplicated\n",
		r.Moves, r.Verified, bytesize.Text(max(0, r.Bytes)), r.Ops, r.Failed, r.Lost, r.Duplicated)
	return err
}
