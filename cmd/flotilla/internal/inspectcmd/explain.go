package inspectcmd

import (
	"context"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/usercmd"
	"github.com/flotilla-kv/flotilla/internal/ops/admin"
	"github.com/flotilla-kv/flotilla/internal/ops/report"
)

func NewExplainCommand(g *cli.Globals) *cobra.Command {
	command := cli.WithOutput(g, &cobra.Command{
		Use:   "explain shard|group|node|decision ID",
		Short: "Explain why something is where it is, or why it was decided or refused",
		Long: `Explain the state of a shard, group or node: where it is, since when and why,
what is in progress, and the reasons for and against each alternative. A node
can be given by id or name.

For a decision, show its inputs, the outcome of each operation, and whether the
planner would decide the same again. A later release than the one that made the
decision may plan differently. "flotilla events" shows the numbers of decisions.`,
		Example: `  flotilla explain shard 7
  flotilla explain node n2
  flotilla explain decision 12
  flotilla explain access app SET app:1 x`,
	}, func(ctx context.Context, g *cli.Globals, args []string) (*flotillav1.Explanation, error) {
		r, err := explainRequest(ctx, g, args[0], args[1])
		if err != nil {
			return nil, err
		}
		return admin.Call(ctx, &g.Cluster, flotillav1.ClusterClient.Explain, r)
	}, report.ToExplanation, printExplanation)
	command.Args = checkExplainArgs
	command.AddCommand(usercmd.NewExplainAccessCommand(g))
	return command
}

// explainSubjects lists the words that may stand before the ID.
var explainSubjects = []string{"shard", "group", "node", "decision"}

func checkExplainArgs(c *cobra.Command, args []string) error {
	if len(args) == 1 && !slices.Contains(explainSubjects, args[0]) {
		return cli.Usagef("missing %s before %q", cli.JoinWords(explainSubjects, "or"), args[0])
	}
	return cli.CheckArgs(c, args)
}

func explainRequest(ctx context.Context, g *cli.Globals, kind, id string) (*flotillav1.ExplainRequest, error) {
	if kind == "node" {
		node, err := g.Cluster.Node(ctx, id)
		if err != nil {
			return nil, err
		}
		return &flotillav1.ExplainRequest{What: &flotillav1.ExplainRequest_Node{Node: node.GetId()}}, nil
	}
	n, err := cli.ParseNumber("ID", id)
	switch {
	case !slices.Contains(explainSubjects, kind):
		return nil, cli.Usagef("unknown subject %q: want shard, group, node, decision or access", kind)
	case err != nil && kind == "shard":
		return nil, cli.Usagef(`%v; "flotilla shard locate KEY" shows the shard of a key`, err)
	case err != nil:
		return nil, err
	case kind == "shard":
		return &flotillav1.ExplainRequest{What: &flotillav1.ExplainRequest_Shard{Shard: n}}, nil
	case kind == "group":
		return &flotillav1.ExplainRequest{What: &flotillav1.ExplainRequest_Group{Group: n}}, nil
	}
	return &flotillav1.ExplainRequest{What: &flotillav1.ExplainRequest_Decision{Decision: n}}, nil
}

func printExplanation(out io.Writer, x *flotillav1.Explanation) error {
	fmt.Fprintln(out, x.Subject)
	for _, fact := range x.Facts {
		fmt.Fprintf(out, "  %s\n", fact)
	}
	if len(x.Candidates) > 0 {
		fmt.Fprintln(out)
		t := cli.NewTable(out, "candidate", "chosen", "for", "against")
		for _, c := range x.Candidates {
			name := fmt.Sprint(c.Id)
			if c.Name != "" {
				name += " (" + c.Name + ")"
			}
			chosen := "-"
			if c.Chosen {
				chosen = "yes"
			}
			t.Row(name, chosen, joinReasons(c.For), joinReasons(c.Against))
		}
		if err := t.Flush(); err != nil {
			return err
		}
	}
	if len(x.Events) > 0 {
		fmt.Fprintln(out)
		t := cli.NewTable(out, "event", "time", "decision", "kind", "user", "reason")
		for _, e := range x.Events {
			t.Row(e.Id, e.Time, cli.IDText(e.Decision), e.Kind, author(e.User), e.Reason)
		}
		if err := t.Flush(); err != nil {
			return err
		}
	}
	for _, part := range x.Parts {
		fmt.Fprint(out, "\nat that time, ")
		if err := printExplanation(out, part); err != nil {
			return err
		}
	}
	return nil
}

func joinReasons(all []string) string {
	if len(all) == 0 {
		return "-"
	}
	return strings.Join(all, "; ")
}
