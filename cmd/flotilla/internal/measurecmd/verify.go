package measurecmd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strconv"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/grpc"

	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-kv/flotilla/internal/base/bytesize"
	"github.com/flotilla-kv/flotilla/internal/base/phrase"
	"github.com/flotilla-kv/flotilla/internal/ops/report"
	"github.com/flotilla-kv/flotilla/internal/ops/verify"
	"github.com/flotilla-kv/flotilla/internal/protocol/refusals"
)

const (
	verifyParallelMax = 64
	// verifyLinesMax bounds each list of the text output. A dead node may have thousands of replicas.
	verifyLinesMax = 20
	// The progress is redrawn every verifyBarEvery on a terminal. Otherwise a line is printed every verifyLineEvery.
	verifyBarEvery  = 100 * time.Millisecond
	verifyLineEvery = 10 * time.Second
)

func NewVerifyCommand(g *cli.Globals) *cobra.Command {
	var o verify.Options
	var nodes, groups, trusted []string
	command := &cobra.Command{
		Use:   "verify",
		Short: "Check the data for damage now, and wait for repairs",
		Long: `Make the nodes read all their files, and the groups compare their replicas. The
cluster keeps serving, and repairs the damage that is found. The command waits
for the repairs, and checks these replicas again.

The exit code is 1 if damage was found, even if it was repaired, or if something
could not be checked. A new replica that does not vote yet is skipped until it
has its copy. Ctrl-C stops the checks, but not the repairs.

If the replicas of a group differ and no majority agrees, nothing is repaired.
With --trust, the replica on that node then replaces those that differ from it.
This cannot be undone. A majority still wins against a trusted node.

The same checks run slowly in the background: see the setting verify-every.`,
		Example: `  flotilla verify
  flotilla verify --node n2
  flotilla verify --group 3 -o json
  flotilla verify --group 3 --trust n2`,
		Args: cli.CheckArgs,
		RunE: func(c *cobra.Command, _ []string) error {
			switch {
			case o.RepairTimeout < 0:
				return cli.Usagef("--wait %v: want 0 or more", o.RepairTimeout)
			case o.Parallel < 1 || o.Parallel > verifyParallelMax:
				return cli.Usagef("--parallel %d: want 1 to %d", o.Parallel, verifyParallelMax)
			case len(nodes) > 1 || len(groups) > 1:
				return cli.Usagef("--node and --group cannot be repeated: run the command for each, or without them for everything")
			case slices.Contains(nodes, ""):
				return cli.Usagef("--node is empty: want the name or ID of a node")
			case len(trusted) > 0 && (len(trusted) > 1 || trusted[0] == "" || len(groups) == 0 || len(nodes) > 0):
				return cli.Usagef("--trust needs the name or ID of one node, --group, and no --node")
			case len(groups) == 1:
				id, err := strconv.ParseUint(groups[0], 10, 64)
				if err != nil || id == 0 {
					return cli.Usagef("--group %q: want the ID of a group", groups[0])
				}
				o.Group = id
			}
			result, err := runVerify(c.Context(), g, o, cmp.Or(nodes...), cmp.Or(trusted...), c.ErrOrStderr())
			switch {
			case err != nil && c.Context().Err() != nil:
				return errors.New("interrupted: flotilla status shows what was found so far")
			case err != nil:
				return err
			}
			if err := printVerified(c.OutOrStdout(), g.Output, result); err != nil || result.OK {
				return err
			}
			return cli.ErrSilent
		},
	}
	command.Flags().StringArrayVar(&nodes, "node", nil, "check only the files and the groups of this `NODE`")
	command.Flags().StringArrayVar(&groups, "group", nil, "check only the replicas of the group with this `ID`")
	command.Flags().StringArrayVar(&trusted, "trust", nil, "let the replica on this `NODE` win if no majority of --group agrees")
	command.Flags().DurationVar(&o.RepairTimeout, "wait", verify.DefaultWait, "wait up to this long for repairs")
	command.Flags().IntVar(&o.Parallel, "parallel", verify.DefaultParallel, "check `N` nodes or groups at a time")
	g.AddOutputFlag(command)
	return command
}

// runVerify runs the checks through the servers in --server. If those fail, it continues through other nodes.
func runVerify(ctx context.Context, g *cli.Globals, o verify.Options, node, trustedNode string, stderr io.Writer) (*verify.Result, error) {
	s, err := g.Cluster.Status(ctx, false /* shards */)
	if err != nil {
		return nil, err
	}
	if node != "" {
		n, err := g.Cluster.Node(ctx, node)
		if err != nil {
			return nil, err
		}
		o.Node = n.Id
	}
	if trustedNode != "" {
		n, err := g.Cluster.Node(ctx, trustedNode)
		if err != nil {
			return nil, err
		}
		o.TrustedNode = n.Id
	}
	addrs, _ := g.Cluster.Servers() // Status has validated the servers.
	for _, n := range s.Nodes[:min(len(s.Nodes), verifyFallbackNodes)] {
		if !slices.Contains(addrs, n.Node.GetAddr()) {
			addrs = append(addrs, n.Node.GetAddr())
		}
	}
	nodes, err := g.Cluster.ConnectNodes()
	if err != nil {
		return nil, err
	}
	defer nodes.Close()
	for _, n := range s.Nodes {
		nodes.AddMembers(s.ClusterId, n.Node)
	}
	conns := make([]grpc.ClientConnInterface, len(addrs))
	for i, addr := range addrs {
		if conns[i], err = nodes.Conn(addr); err != nil {
			return nil, err
		}
	}
	b := cli.NewBar(stderr)
	defer b.Clear()
	o.Progress = verifyProgress(b, stderr)
	result, err := verify.Run(ctx, o, conns...)
	if err != nil {
		return nil, refusals.Plain(err)
	}
	return result, nil
}

// verifyFallbackNodes is how many nodes are tried besides those in --server.
const verifyFallbackNodes = 5

// verifyProgress returns a function that draws a bar on a terminal. Otherwise the function prints a line when a
// phase first begins, and then periodically.
func verifyProgress(b *cli.Bar, stderr io.Writer) func(verify.Progress) {
	var lastShown time.Time
	hasBegun := make(map[verify.Phase]bool)
	interval := verifyLineEvery
	if b.Out != nil {
		interval = verifyBarEvery
	}
	return func(p verify.Progress) {
		if hasBegun[p.Phase] && time.Since(lastShown) < interval {
			return
		}
		hasBegun[p.Phase] = true
		lastShown = time.Now()
		text := fmt.Sprintf("%s: %d of %d done", p.Phase, p.Done, p.Total)
		done, total := int64(p.Done), int64(p.Total)
		if p.Bytes > 0 {
			text += fmt.Sprintf(", %s of about %s", bytesize.Text(p.Bytes), bytesize.Text(p.BytesTotal))
			done, total = p.Bytes, p.BytesTotal
		}
		if p.Copies != nil {
			text += "; " + p.Copies.Text
		}
		if b.Out == nil {
			fmt.Fprintln(stderr, text)
		}
		b.Show([]string{cli.BarText(done, total) + " " + text})
	}
}

func printVerified(out io.Writer, format string, r *verify.Result) error {
	if format == "json" {
		return cli.WriteJSON(out, r)
	}
	fmt.Fprintf(out, "read %s on %s and compared %s in %s, in %v\n", bytesize.Text(r.FileBytes), phrase.Count(r.Nodes, "node"),
		bytesize.Text(r.ComparedBytes), phrase.Count(r.Groups, "group"), time.Duration(r.TookMs)*time.Millisecond)
	printTruncated(out, r.Damage)
	printTruncated(out, r.NotChecked)
	printTruncated(out, r.Skipped)
	printTruncated(out, r.Broken)
	cli.PrintLosses(out, r.Lost)
	_, err := fmt.Fprintln(out, r.Summary())
	return err
}

func printTruncated[T fmt.Stringer](out io.Writer, items []T) {
	for _, item := range items[:min(len(items), verifyLinesMax)] {
		fmt.Fprintln(out, report.Printable(item.String()))
	}
	if hidden := len(items) - verifyLinesMax; hidden > 0 {
		fmt.Fprintf(out, "... and %d more: see -o json\n", hidden)
	}
}
