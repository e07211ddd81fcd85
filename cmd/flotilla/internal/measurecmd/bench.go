package measurecmd

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/signal"
	"sync"
	"syscall"
	"time"

	"github.com/spf13/cobra"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-kv/flotilla/internal/ops/admin"
	"github.com/flotilla-kv/flotilla/internal/ops/bench"
	"github.com/flotilla-kv/flotilla/internal/routing/nodeapi"
)

// benchOptions holds the flags of flotilla bench.
type benchOptions struct {
	*cli.Globals
	bench.Workload
	moveCount  int
	keepKeys   bool
	acceptLoss bool
}

func NewBenchCommand(g *cli.Globals) *cobra.Command {
	o := &benchOptions{Globals: g}
	command := &cobra.Command{
		Use:   "bench",
		Short: "Measure throughput and latency",
		Long: `Read and write random keys for --duration, then print the number of requests,
the rate, and the latency. Progress is printed to stderr.

Each client keeps --pipeline requests in flight and sends the next one when it
gets a response. With --rate, requests are sent on a schedule instead, and
latency counts from the scheduled time. So a stall counts for all requests that
it delays.

The keys are named bench-NUMBER. Keys that are to be read are written first, and
all are deleted at the end, also after Ctrl-C; that time is not measured. With
--keep they stay in the store. The command refuses to run if it finds such keys
that another program has written.

With --txn N, each request reads or writes N keys in one transaction. Each key
is in another shard. To learn what a transaction costs, compare the result with
that of single writes. With --hot, one key is part of every transaction, so they
run one after another.

With --during-moves N, half of the clients increment keys of one shard, which
moves N times between two groups; the other clients load all other shards. The
output compares this with the same load without moves, shows how long the shard
paused, and counts increments that failed, were lost, or were applied twice.`,
		Example: `  flotilla bench --clients 256 --reads 90
  flotilla bench --rate 5000 --duration 1m
  flotilla bench --txn 2 --reads 0
  flotilla bench --during-moves 20`,
		Args: cli.CheckArgs,
		RunE: func(c *cobra.Command, _ []string) error {
			return o.run(c.Context(), c.OutOrStdout(), c.ErrOrStderr())
		},
	}
	flags := command.Flags()
	flags.IntVar(&o.Clients, "clients", 64, "number of concurrent clients")
	flags.IntVar(&o.Pipeline, "pipeline", 1, "number of requests that each client keeps in flight")
	flags.IntVar(&o.ValueSize, "value-size", 128, "size of each value in `BYTES`")
	flags.IntVar(&o.Keys, "keys", 10_000, "number of different keys")
	flags.IntVar(&o.Reads, "reads", 50, "`PERCENT` of the requests that are reads; the rest are writes")
	flags.DurationVar(&o.Duration, "duration", 10*time.Second, "time to measure")
	flags.IntVar(&o.moveCount, "during-moves", 0, "move a shard this many times during the test (0 means no moves)")
	flags.IntVar(&o.Rate, "rate", 0, "total requests per second (0 means as fast as possible)")
	flags.IntVar(&o.Txn, "txn", 0, "read or write this many `KEYS` in each request, all in different shards (0 means single keys)")
	flags.BoolVar(&o.Hot, "hot", false, "with --txn, make one key part of every transaction")
	flags.BoolVar(&o.keepKeys, "keep", false, "leave the keys in the store")
	flags.BoolVar(&o.acceptLoss, "accept-loss", false, "overwrite keys named bench-NUMBER even if another program has written them")
	g.AddOutputFlag(command)
	return command
}

func (o *benchOptions) run(ctx context.Context, out, progress io.Writer) error {
	if err := o.Check(); err != nil {
		return cli.NewUsageError(err)
	}
	o.Seed = uint64(time.Now().UnixNano())
	switch {
	case o.moveCount < 0:
		return cli.Usagef("--during-moves %d: want 0 or more", o.moveCount)
	case o.moveCount > 0 && o.Rate > 0:
		return cli.Usagef("--during-moves and --rate cannot be used together")
	case o.moveCount > 0 && o.Txn > 0:
		return cli.Usagef("--during-moves and --txn cannot be used together")
	case o.moveCount > 0:
		return o.duringMoves(ctx, out, progress)
	}
	c, err := o.Cluster.NewKV(client.Options{CallsMax: o.Clients*o.Pipeline + extraCalls})
	if err != nil {
		return err
	}
	defer c.Close()
	if err := o.Cluster.WaitMap(ctx, c); err != nil {
		return err
	}
	cli.WarnOfClientZone(progress, c.Map())
	if o.Txn > 0 {
		if err := o.SpreadOver(c.Map().Sharding()); err != nil {
			return cli.NewUsageError(err)
		}
	}
	if err := o.refuseForeignKeys(ctx, c); err != nil {
		return err
	}
	writtenKeys := bench.NewWrittenKeys(o.Keys)
	defer o.deleteKeys(c, writtenKeys, progress)
	if err := bench.Prepare(ctx, writtenKeys.Wrap(c), o.Workload); err != nil {
		return o.Cluster.Explain(ctx, err)
	}
	result, err := o.measure(ctx, c, writtenKeys, progress)
	switch {
	case result.Ops == 0 && err != nil:
		return o.Cluster.Explain(ctx, fmt.Errorf("no request succeeded: %w", err))
	case result.Ops == 0:
		return errors.New("stopped before a request was answered")
	case err != nil:
		fmt.Fprintf(progress, "flotilla: %d requests failed; one error: %s\n", result.Failed, admin.OneLine(err))
	}
	return o.print(out, result)
}

// foreignKeysTimeout limits the search for keys of other programs.
const foreignKeysTimeout = 5 * time.Second

// refuseForeignKeys returns an error if the workload would overwrite the keys of another program. It ignores a failed
// search, because a benchmark must also run while a group is down, and for a user that may not scan.
func (o *benchOptions) refuseForeignKeys(ctx context.Context, c *client.Client) error {
	if o.acceptLoss {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, foreignKeysTimeout)
	defer cancel()
	if key, _ := bench.ForeignKey(ctx, c, o.Workload); key != "" {
		return fmt.Errorf("the key %s was not written by flotilla bench, and would be overwritten: "+
			"use another cluster, or add --accept-loss", key)
	}
	return nil
}

// extraCalls is the number of calls that the client admits in addition to those of the workload.
const extraCalls = 1024

// measure runs the workload and shows its progress.
func (o *benchOptions) measure(ctx context.Context, c *client.Client, writtenKeys *bench.WrittenKeys, progress io.Writer) (bench.Result, error) {
	meter := bench.NewMeter(o.Clients)
	ended := make(chan struct{})
	var display sync.WaitGroup
	display.Go(func() { showProgress(progress, meter, ended) })
	var store bench.Store = c
	if o.Txn > 0 {
		store = withoutVersions{c}
	}
	result, err := bench.Run(ctx, writtenKeys.Wrap(store), o.Workload, meter)
	close(ended)
	display.Wait()
	return result, err
}

// deleteKeys deletes writtenKeys and the keys in extra, unless --keep is set. It also runs after an interrupt, and
// a second interrupt stops it.
func (o *benchOptions) deleteKeys(c *client.Client, writtenKeys *bench.WrittenKeys, progress io.Writer, extra ...string) {
	if o.keepKeys {
		return
	}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	if n := writtenKeys.Count(); n >= deleteNoticeMin {
		fmt.Fprintf(progress, "flotilla: deleting %d keys\n", n)
	}
	if remaining, err := writtenKeys.Delete(ctx, c, extra...); remaining > 0 {
		fmt.Fprintf(progress, "flotilla: up to %d keys named bench-NUMBER are still in the store: %s\n", remaining, admin.OneLine(err))
	}
}

// deleteNoticeMin is the number of keys at which the deletion takes long enough to deserve a message.
const deleteNoticeMin = 50_000

// withoutVersions submits requests like the Redis port does, without asking for versions. That makes transactions
// faster.
type withoutVersions struct{ *client.Client }

func (s withoutVersions) Submit(request *flotillav1.Request, done func(*flotillav1.Response, error)) {
	nodeapi.NewLane(s.Client).Submit(request, done)
}

// showProgress prints a line each second; on a terminal it replaces the previous one.
func showProgress(w io.Writer, meter *bench.Meter, ended <-chan struct{}) {
	onTerminal := cli.IsTerminal(w)
	begin, last := time.Now(), time.Now()
	ticker := time.NewTicker(time.Second)
	defer ticker.Stop()
	for {
		select {
		case <-ended:
			if onTerminal {
				fmt.Fprint(w, "\r\x1b[K")
			}
			return
		case <-ticker.C:
		}
		r := meter.Recent(time.Since(last).Seconds())
		last = time.Now()
		line := fmt.Sprintf("%4.0fs %9.0f ops/s  p50 %s  p99 %s  max %s  failed %d",
			time.Since(begin).Seconds(), r.OpsPerS, micros(r.P50us), micros(r.P99us), micros(r.MaxUs), r.Failed)
		if onTerminal {
			fmt.Fprintf(w, "\r\x1b[K%s", line)
		} else {
			fmt.Fprintln(w, line)
		}
	}
}

// micros formats a latency in microseconds. A negative value means unknown, and is shown as a dash.
func micros(us int64) string {
	if us < 0 {
		return "-"
	}
	return (time.Duration(us) * time.Microsecond).String()
}

func (o *benchOptions) print(out io.Writer, r bench.Result) error {
	if o.Output == "json" {
		return cli.WriteJSON(out, r)
	}
	t := cli.NewTable(out, "ops", "failed", "seconds", "ops/s", "p50", "p99", "max")
	t.Row(r.Ops, r.Failed, fmt.Sprintf("%.1f", r.Seconds), fmt.Sprintf("%.0f", r.OpsPerS), micros(r.P50us), micros(r.P99us), micros(r.MaxUs))
	return t.Flush()
}
