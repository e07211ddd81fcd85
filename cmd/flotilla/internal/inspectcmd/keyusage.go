package inspectcmd

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"

	"github.com/spf13/cobra"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-kv/flotilla/internal/base/bytesize"
	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/internal/keys/tally"
	"github.com/flotilla-kv/flotilla/internal/ops/admin"
	"github.com/flotilla-kv/flotilla/internal/ops/usage"
)

func NewUsageCommand(g *cli.Globals) *cobra.Command {
	var database, limit int
	var prefix string
	var keys cli.KeySyntax
	command := &cobra.Command{
		Use:   "usage",
		Short: "Show which databases, prefixes and keys take the space",
		Long: `Show keys and bytes by database and by prefix, and the largest keys. It counts
only keys that you may read.

Bytes are those of names and values, in one replica and before compression.
A prefix ends in one of the characters : / | . - _ #

The command takes a few seconds at any size. Small data is counted exactly.
Otherwise the figures come from a sample, and the columns +/- give their
margins. Use --prefix or --database to spend the sample on fewer keys.

If groups do not answer, the figures lack their shards, and a warning says so.`,
		Example: `  flotilla usage
  flotilla usage --database 3 --prefix user:`,
		Args: cli.CheckArgs,
		RunE: func(c *cobra.Command, _ []string) error {
			switch err := keys.DecodeAll(&prefix); {
			case err != nil:
				return err
			case database < 0 || database >= keyname.DatabaseCount:
				return cli.Usagef("--database %d: want 0 to %d", database, keyname.DatabaseCount-1)
			case limit < 1 || limit > tally.LimitMax:
				return cli.Usagef("--limit %d: want 1 to %d", limit, tally.LimitMax)
			case len(prefix) > tally.NameBytesMax:
				return cli.Usagef("--prefix has %d bytes: want at most %d", len(prefix), tally.NameBytesMax)
			}
			q := &flotillav1.GetUsageRequest{Prefix: []byte(prefix), Limit: uint32(limit)}
			if c.Flags().Changed("database") {
				q.Database = new(uint32(database))
			}
			r, err := getUsage(c.Context(), &g.Cluster, q)
			if err != nil {
				return err
			}
			if g.Output == "json" {
				err = cli.WriteJSON(c.OutOrStdout(), r)
			} else {
				err = printUsage(c.OutOrStdout(), r)
			}
			if r.Total.Keys == 0 && strings.Contains(prefix, "*") {
				fmt.Fprintln(c.ErrOrStderr(), "flotilla: warning: a prefix is not a pattern, so * stands only for itself")
			}
			for _, gap := range r.Missing {
				fmt.Fprintf(c.ErrOrStderr(), "flotilla: warning: %s\n", gap)
			}
			return err
		},
	}
	command.Flags().IntVar(&database, "database", 0, "count only the keys of the database `N` of Redis clients (default all)")
	command.Flags().StringVar(&prefix, "prefix", "", "count only the keys that begin with `PREFIX`")
	command.Flags().IntVar(&limit, "limit", tally.LimitDefault, "list at most `N` prefixes, keys and virtual etcds, up to "+fmt.Sprint(tally.LimitMax))
	keys.Add(command.Flags())
	g.AddOutputFlag(command)
	return command
}

func getUsage(ctx context.Context, cluster *admin.Client, q *flotillav1.GetUsageRequest) (usage.Report, error) {
	r, err := admin.CallService(ctx, cluster, admin.CallTimeout, flotillav1.NewUsageClient,
		func(ctx context.Context, stub flotillav1.UsageClient) (*flotillav1.UsageReport, error) {
			return stub.GetUsage(ctx, q)
		})
	if err != nil {
		return usage.Report{}, err
	}
	return usage.ToReport(r), nil
}

func printUsage(out io.Writer, r usage.Report) error {
	for _, line := range r.Summary() {
		fmt.Fprintln(out, line)
	}
	// An exact report has margins only if a prefix is one of very many.
	hasMargins := !r.Exact
	for _, p := range r.Prefixes {
		hasMargins = hasMargins || p.KeysMargin > 0
	}
	share := func(bytes uint64) string {
		return fmt.Sprintf("%.1f%%", 100*float64(bytes)/float64(max(r.Total.Bytes, 1)))
	}
	columns := []string{"keys", "bytes", "share"}
	figures := func(f usage.Figures) []any { return []any{f.Keys, bytesize.Text(f.Bytes), share(f.Bytes)} }
	if hasMargins {
		columns = []string{"keys", "+/-", "bytes", "+/-", "share"}
		figures = func(f usage.Figures) []any {
			return []any{f.Keys, f.KeysMargin, bytesize.Text(f.Bytes), bytesize.Text(f.BytesMargin), share(f.Bytes)}
		}
	}
	var databases, prefixes, largest [][]any
	for _, d := range r.Databases {
		row := append([]any{d.Database}, figures(d.Figures)...)
		if d.Etcd != "" {
			row[0], row[1] = "etcd "+d.Etcd, "-" // It is one key of ours, which says nothing about its own.
		}
		databases = append(databases, row)
	}
	for _, p := range r.Prefixes {
		prefixes = append(prefixes, append([]any{strings.Repeat("  ", int(p.Depth)) + usage.ShownName(p.Prefix), p.Database}, figures(p.Figures)...))
	}
	for _, k := range r.Largest {
		largest = append(largest, []any{usage.ShownName(k.Key), k.Database, k.Type, cli.IDText(k.Elements), bytesize.Text(k.Bytes), share(k.Bytes), k.Shard})
	}
	keyColumn := "largest keys"
	if !r.Exact {
		keyColumn += " found"
	}
	return errors.Join(
		printUsageTable(out, append([]string{"database"}, columns...), databases),
		printUsageTable(out, append([]string{"prefix", "database"}, columns...), prefixes),
		printUsageTable(out, []string{keyColumn, "database", "type", "elements", "bytes", "share", "shard"}, largest))
}

// printUsageTable prints a table after an empty line, unless it has no rows.
func printUsageTable(out io.Writer, columns []string, rows [][]any) error {
	if len(rows) == 0 {
		return nil
	}
	fmt.Fprintln(out)
	t := cli.NewTable(out, columns...)
	for _, row := range rows {
		t.Row(row...)
	}
	return t.Flush()
}
