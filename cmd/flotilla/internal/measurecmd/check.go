package measurecmd

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-kv/flotilla/internal/ops/admin"
	"github.com/flotilla-kv/flotilla/internal/ops/history"
)

// checkOptions holds the flags of flotilla check.
type checkOptions struct {
	*cli.Globals
	history.Plan
	follower  bool
	redis     redisCheck
	searchMax time.Duration
	htmlFile  string
}

// CheckJSON is the result of flotilla check.
type CheckJSON struct {
	// Verdict is "linearizable", "not linearizable" or "undecided".
	Verdict string `json:"verdict"`
	Ops     int    `json:"ops"`
	// Unknown is the number of Ops whose outcome is unknown.
	Unknown int `json:"unknown"`
	// Failed counts the operations that had no effect. They are not included in Ops.
	Failed  int     `json:"failed"`
	Keys    int     `json:"keys"`
	Seconds float64 `json:"seconds"`
	// Key is the key whose history is not linearizable. It is empty if there is none.
	Key string `json:"key"`
	// FollowerReads counts the answered reads of Go clients that a follower was allowed to serve.
	FollowerReads int `json:"follower_reads"`
	// RedisPorts is empty with --no-redis.
	RedisPorts []redisPortJSON `json:"redis_ports"`
}

func NewCheckCommand(g *cli.Globals) *cobra.Command {
	o := &checkOptions{Globals: g}
	command := &cobra.Command{
		Use:   "check",
		Short: "Test that the cluster is linearizable",
		Long: `Let --clients clients read, write, increment, compare-and-swap and delete a few
shared keys for --duration. Then check the recorded history: for each key there
must be an order of the operations that explains every response. For a meaningful
test, disturb the cluster during that time, for example by stopping a node.

Half of the clients use the Redis ports of all nodes, mostly with one command at
a time. The others are Go clients, which let followers serve half of their reads.
The command says which Redis ports it has covered. One that it cannot use does not
make it fail. If the ports need a password, add --redis-password-file.

If there is no such order, the command prints the operations on that key and
exits with 1. It also exits with 1 if it finds no verdict within --search.

The command uses keys of its own, named check-..., and deletes them at the end.`,
		Example: `  flotilla check --duration 30s
  flotilla check --clients 32 --redis-password-file redis.password --html result.html`,
		Args: cli.CheckArgs,
		RunE: func(c *cobra.Command, _ []string) error {
			// The released default of --follower is false, but only an explicit false turns follower reads off.
			o.follower = o.follower || !c.Flags().Changed("follower")
			return o.run(c.Context(), c.OutOrStdout(), c.ErrOrStderr())
		},
	}
	flags := command.Flags()
	flags.IntVar(&o.Clients, "clients", 16, "number of concurrent clients")
	flags.IntVar(&o.Keys, "keys", 8, "number of keys that the clients share")
	flags.DurationVar(&o.Duration, "duration", 10*time.Second, "time to record operations")
	flags.DurationVar(&o.OpTimeout, "timeout", 5*time.Second, "give up an operation after this time; its outcome is then unknown")
	flags.BoolVar(&o.follower, "follower", false, "let followers serve some reads of the Go clients; they do unless you write --follower=false")
	o.redis.addFlags(flags)
	flags.DurationVar(&o.searchMax, "search", time.Minute, "give up the search for a verdict after this time")
	flags.StringVar(&o.htmlFile, "html", "", "if the check fails, draw the operations into this HTML `FILE`")
	g.AddOutputFlag(command)
	return command
}

func (o *checkOptions) run(ctx context.Context, out, stderr io.Writer) error {
	if err := o.completeOptions(); err != nil {
		return err
	}
	c, err := o.Cluster.NewKV(client.Options{})
	if err != nil {
		return err
	}
	defer c.Close()
	if err := o.Cluster.WaitMap(ctx, c); err != nil {
		return err
	}
	redisClients := o.redis.addCallers(ctx, c.Map(), &o.Plan)
	defer redisClients.Close()
	h := history.Record(ctx, c, o.Plan)
	if admin.IsDenied(h.Error) {
		return h.Error
	}
	if len(h.Ops) == h.UnknownCount() {
		return o.Cluster.Explain(ctx, fmt.Errorf("no operation was answered: %w", orStopped(h.Error)))
	}
	o.cleanUp(c, stderr)
	return o.report(out, stderr, h, history.Check(h, o.searchMax))
}

// completeOptions validates the flags, and derives the remaining fields of the plan from them.
func (o *checkOptions) completeOptions() error {
	if err := o.Check(); err != nil {
		return cli.NewUsageError(err)
	}
	if o.searchMax <= 0 {
		return cli.Usagef("--search %v: want more than 0", o.searchMax)
	}
	if o.follower {
		o.Reads = append(o.Reads, history.Follower)
	}
	var id [4]byte
	rand.Read(id[:])
	o.Prefix = "check-" + hex.EncodeToString(id[:]) + "-"
	o.Seed = uint64(time.Now().UnixNano())
	return o.redis.loadLogin(&o.Cluster)
}

var errStopped = errors.New("stopped")

// orStopped returns err, or errStopped if err is nil.
func orStopped(err error) error {
	if err == nil {
		return errStopped
	}
	return err
}

// cleanUp deletes the keys. If that fails, it only prints a warning.
func (o *checkOptions) cleanUp(c *client.Client, stderr io.Writer) {
	ctx, cancel := context.WithTimeout(context.Background(), o.OpTimeout)
	defer cancel()
	if _, err := c.Clear(ctx, client.Prefix(o.Prefix)); err != nil {
		fmt.Fprintf(stderr, "flotilla: could not delete the keys %s*: %s\n", o.Prefix, admin.OneLine(err))
	}
}

// report prints the result. Anything but a linearizable history is an error.
func (o *checkOptions) report(out, stderr io.Writer, h *history.History, f history.Finding) error {
	result := o.result(h, f)
	if err := o.print(out, result, f); err != nil {
		return err
	}
	printCoverage(stderr, result)
	if err := cmp.Or(h.Error, h.CallerError); err != nil {
		fmt.Fprintf(stderr, "flotilla: %d operations failed and %d have an unknown outcome; one error: %s\n", h.Failed, h.UnknownCount(), admin.OneLine(err))
	}
	switch f.Verdict {
	case history.Linearizable:
		return nil
	case history.Undecided:
		return fmt.Errorf("no verdict after %v: use a shorter --duration or a longer --search", o.searchMax)
	}
	if o.htmlFile != "" {
		if err := o.draw(f); err != nil {
			return fmt.Errorf("not linearizable; writing the --html file failed: %w", err)
		}
	}
	return errors.New("not linearizable: this is a bug in Flotilla; please report it with the operations above")
}

func (o *checkOptions) result(h *history.History, f history.Finding) CheckJSON {
	answers := h.AnswersByRoute()
	return CheckJSON{
		Verdict:       string(f.Verdict),
		Ops:           len(h.Ops),
		Unknown:       h.UnknownCount(),
		Failed:        h.Failed,
		Keys:          countKeys(h),
		Seconds:       h.Took.Seconds(),
		Key:           f.Key,
		FollowerReads: answers[history.Follower],
		RedisPorts:    o.redis.coverage(answers, len(o.Callers) > 0),
	}
}

func (o *checkOptions) print(out io.Writer, result CheckJSON, f history.Finding) error {
	if o.Output == "json" {
		return cli.WriteJSON(out, result)
	}
	t := cli.NewTable(out, "verdict", "ops", "unknown", "failed", "keys", "seconds")
	t.Row(result.Verdict, result.Ops, result.Unknown, result.Failed, result.Keys, fmt.Sprintf("%.1f", result.Seconds))
	if err := t.Flush(); err != nil || f.Verdict != history.NotLinearizable {
		return err
	}
	return printOps(out, f)
}

func countKeys(h *history.History) int {
	keys := make(map[string]bool)
	for _, op := range h.Ops {
		keys[op.Key] = true
	}
	return len(keys)
}

// opsShownMax limits the number of operations that are printed. The last ones matter most, because the check fails
// at the last response.
const opsShownMax = 40

// printOps prints the operations in the order in which they ended.
func printOps(out io.Writer, f history.Finding) error {
	ops := slices.Clone(f.Ops)
	slices.SortStableFunc(ops, func(a, b history.Op) int { return cmp.Compare(a.End, b.End) })
	fmt.Fprintf(out, "\nkey %s: no order of its operations explains the last answer\n", f.Key)
	if hidden := len(ops) - opsShownMax; hidden > 0 {
		fmt.Fprintf(out, "(%d earlier operations are not shown; --html draws all)\n", hidden)
		ops = lastOps(ops)
	}
	t := cli.NewTable(out, "client", "began ms", "ended ms", "operation", "answer", "route")
	for _, op := range ops {
		t.Row(op.Client, millis(op.Begin), millis(op.End), op.CallText(), op.ResponseText(), op.RouteText())
	}
	return t.Flush()
}

// lastOps returns the last completed operations, and the incomplete ones that began after the first of those. ops
// must be sorted by end time, with the incomplete operations last.
func lastOps(ops []history.Op) []history.Op {
	completedCount := slices.IndexFunc(ops, func(op history.Op) bool { return op.End == history.NeverEnded })
	if completedCount < 0 {
		completedCount = len(ops)
	}
	shown := slices.Clone(ops[max(0, completedCount-opsShownMax):completedCount])
	for _, op := range ops[completedCount:] {
		if len(shown) > 0 && op.Begin >= shown[0].Begin {
			shown = append(shown, op)
		}
	}
	return shown
}

func millis(d time.Duration) string {
	if d == history.NeverEnded {
		return "never"
	}
	return fmt.Sprintf("%.3f", float64(d.Microseconds())/1000)
}

func (o *checkOptions) draw(f history.Finding) error {
	file, err := os.Create(o.htmlFile)
	if err != nil {
		return err
	}
	return errors.Join(f.Draw(file, o.searchMax), file.Close())
}
