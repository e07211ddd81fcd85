package partitioncmd

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/partitions"
	"github.com/flotilla-kv/flotilla/internal/base/phrase"
	"github.com/flotilla-kv/flotilla/internal/ops/report"
)

// These limits keep the text of "partitions show" short, unless --all is given.
const (
	// setRowsMax limits each table but that of the workers.
	setRowsMax = 20
	// setRangesMax limits the numbers and ranges of partitions in a row.
	setRangesMax = 4
)

// KeyPartitionJSON is what "partitions show --key" prints with -o json.
type KeyPartitionJSON struct {
	Key       string `json:"key"`
	KeyBase64 string `json:"key_base64,omitempty"`
	partitions.Partition
}

func newPartitionsShowCommand(g *cli.Globals) *cobra.Command {
	show := &cobra.Command{
		Use:   "show SET",
		Short: "Show the workers of a set, and the partitions that are not served",
		Long: `Show the workers of SET, the partitions that are failed, parked or ownerless,
and the drains and pins. These are the states of a worker:

  ready        it has opened its share
  starting     it has not opened its share yet
  failing      it has failures, and nothing open
  resting      after a failure, it gets only what no other worker can take
  draining     it hands its partitions over; it is "drained" when it has none
  leaving      its program has called Leave
  unreported   its entry has no report, and the others wait until its lease ends
  lease ended  it is dead or cut off, and no other worker has removed it yet

The exit code is 0 whenever the set could be read.`,
		Example: `  flotilla partitions show carts
  flotilla partitions show carts --key user:42`,
		Args: cli.CheckArgs,
	}
	var keys cli.KeySyntax
	keys.Add(show.Flags())
	all := show.Flags().Bool("all", false, "list all partitions, drains and pins")
	key := show.Flags().String("key", "", "show only the partition and the owner of this `KEY`")
	show.MarkFlagsMutuallyExclusive("all", "key")
	show.RunE = func(c *cobra.Command, args []string) error {
		if err := keys.DecodeAll(key); err != nil {
			return err
		}
		return withSet(c.Context(), g, args[0], func(ctx context.Context, set *partitions.Set) error {
			if c.Flags().Changed("key") {
				return showPartitionOfKey(ctx, g, c.OutOrStdout(), set, *key)
			}
			return showSet(ctx, g, c.OutOrStdout(), set, *all)
		})
	}
	g.AddOutputFlag(show)
	return show
}

func showPartitionOfKey(ctx context.Context, g *cli.Globals, out io.Writer, set *partitions.Set, key string) error {
	p, err := set.Locate(ctx, key)
	if err != nil {
		return err
	}
	if g.Output == "json" {
		return cli.WriteJSON(out, KeyPartitionJSON{Key: key, KeyBase64: cli.Base64IfBinary(key), Partition: p})
	}
	t := cli.NewTable(out, "key", "partition", "state", "worker", "address", "detail")
	t.Row(report.PrintableKey(key), p.ID, p.State, cmp.Or(p.Worker, "-"), cmp.Or(p.Address, "-"), cmp.Or(p.Detail, "-"))
	return t.Flush()
}

func showSet(ctx context.Context, g *cli.Globals, out io.Writer, set *partitions.Set, all bool) error {
	s, err := set.Status(ctx)
	if err != nil {
		return err
	}
	rowsMax := math.MaxInt
	if !all {
		rowsMax = setRowsMax
		s.Partitions = slices.DeleteFunc(s.Partitions, func(p partitions.Partition) bool { return !p.NeedsAttention() })
	}
	if g.Output == "json" {
		return cli.WriteJSON(out, s)
	}
	var text strings.Builder
	printSetSummary(&text, s)
	printRows(&text, report.ConvertAll(s.Workers, setWorkerRow), math.MaxInt,
		"worker", "address", "state", "owned", "open", "weight", "limit", "longest load")
	printRows(&text, partitionRows(s.Partitions, !all /* isGrouped */), rowsMax, "partition", "state", "worker", "detail")
	printRows(&text, report.ConvertAll(s.Drains, func(d partitions.Drain) []any {
		return []any{d.Worker, d.Left, effectText(d.Obstacle)}
	}), rowsMax, "drained worker", "left", "in effect")
	printRows(&text, report.ConvertAll(s.Pins, func(p partitions.Pin) []any {
		return []any{p.Partition, p.Worker, effectText(p.Obstacle)}
	}), rowsMax, "pinned partition", "worker", "in effect")
	if notes := setNotes(s); len(notes) > 0 {
		fmt.Fprintf(&text, "\n%s\n", strings.Join(notes, "\n"))
	}
	_, err = io.WriteString(out, text.String())
	return err
}

func printSetSummary(out *strings.Builder, s partitions.Status) {
	c := s.Counts
	fmt.Fprintf(out, "set %s: %s, %s\n", s.Set, phrase.Count(c.Total, "partition"), phrase.Count(len(s.Workers), "worker"))
	fmt.Fprintf(out, "%d open, %d loading, %d moving, %d failed, %d parked, %d ownerless", c.Open, c.Loading, c.Moving, c.Failed, c.Parked, c.Ownerless)
	if c.Unreported > 0 {
		fmt.Fprintf(out, ", %d unreported", c.Unreported)
	}
	fmt.Fprintln(out)
}

// printRows prints an empty line and a table of at most limit rows. It prints nothing if there are no rows.
func printRows(out *strings.Builder, rows [][]any, limit int, columns ...string) {
	if len(rows) == 0 {
		return
	}
	fmt.Fprintln(out)
	t := cli.NewTable(out, columns...)
	for _, row := range rows[:min(len(rows), limit)] {
		t.Row(row...)
	}
	t.Flush()
	if len(rows) > limit {
		fmt.Fprintf(out, "and %s; --all lists them\n", phrase.Count(len(rows)-limit, "more row"))
	}
}

func setWorkerRow(w partitions.Worker) []any {
	state, open, weight, limit, longestLoad := w.State, "-", "-", "-", "-"
	if !w.RestsUntil.IsZero() {
		if state != "resting" {
			state += ", resting"
		}
		state += " until " + w.RestsUntil.Format("15:04:05Z07:00")
	}
	if !w.LacksReport {
		open, weight = fmt.Sprint(w.Open), fmt.Sprint(w.Weight)
	}
	if w.Limit > 0 {
		limit = fmt.Sprint(w.Limit)
	}
	if w.LongestLoadMs > 0 {
		longestLoad = (time.Duration(w.LongestLoadMs) * time.Millisecond).String()
	}
	return []any{w.Name, cmp.Or(w.Address, "-"), state, w.Owned, open, weight, limit, longestLoad}
}

// partitionRows returns a row for each partition. With isGrouped, those that differ only in their numbers share a row.
func partitionRows(list []partitions.Partition, isGrouped bool) [][]any {
	var groups []partitions.Partition
	ids := make(map[partitions.Partition][]uint64)
	for _, p := range list {
		id := uint64(p.ID)
		if isGrouped {
			p.ID = 0
		}
		if ids[p] == nil {
			groups = append(groups, p)
		}
		ids[p] = append(ids[p], id)
	}
	return report.ConvertAll(groups, func(p partitions.Partition) []any {
		ranges := strings.Fields(phrase.IDs(ids[p]))
		if len(ranges) > setRangesMax {
			ranges = append(ranges[:setRangesMax], fmt.Sprintf("... (%d in all)", len(ids[p])))
		}
		return []any{strings.Join(ranges, " "), p.State, cmp.Or(p.Worker, "-"), cmp.Or(p.Detail, "-")}
	})
}

func effectText(obstacle string) string {
	if obstacle == "" {
		return "yes"
	}
	return "no: " + obstacle
}

// setNotes returns a line for each condition that applies to the whole set.
func setNotes(s partitions.Status) (notes []string) {
	if s.AwaitsReports {
		notes = append(notes, "No partition moves until each unreported worker has reported or ended.")
	}
	// The workers of a bad release all fail in the same way, so one is enough.
	if i := slices.IndexFunc(s.Workers, func(w partitions.Worker) bool { return w.LastFailure != "" && w.State != "ready" }); i >= 0 {
		notes = append(notes, fmt.Sprintf("The last failure of worker %q: %q", s.Workers[i].Name, s.Workers[i].LastFailure))
	}
	if !s.NewcomersWaitUntil.IsZero() {
		notes = append(notes, fmt.Sprintf("New workers get no share until %s, because a worker has failed its first load or died while loading.",
			s.NewcomersWaitUntil.Format(time.RFC3339)))
	}
	if !s.BrakedUntil.IsZero() {
		notes = append(notes, fmt.Sprintf("Moves are braked until %s, because the last moved partitions open nowhere. Something that all loads need may be down.",
			s.BrakedUntil.Format(time.RFC3339)))
	}
	if s.WishesError != "" {
		notes = append(notes, "Warning: "+s.WishesError)
	}
	return notes
}
