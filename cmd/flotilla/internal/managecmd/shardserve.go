package managecmd

import (
	"fmt"

	"github.com/spf13/cobra"

	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/cli"
)

func newServeShardCommand(g *cli.Globals) *cobra.Command {
	return cli.AsOrder(g, &cobra.Command{
		Use:   "serve SHARD",
		Short: "Serve a shard that is in quarantine, and keep its old copies",
		Long: `If a moved shard differs from its old copies, it is put in quarantine: requests
for its keys fail with "data is damaged". This command serves the new copy as it
is. Clients may then read wrong values, or miss keys. Nothing is deleted.

The log of the group's leader names the first key that differs. Stop the
programs that must not see wrong values, and run this command. Then correct the
keys, or restore them from a backup. At last, "flotilla move finish" deletes the
old copies.`,
		Example: "  flotilla shard serve 7",
		Args:    cli.CheckArgs,
		RunE: func(c *cobra.Command, args []string) error {
			shard, err := cli.ParseNumber("SHARD", args[0])
			if err != nil {
				return err
			}
			if err := g.Cluster.ServeShard(c.Context(), shard); err != nil {
				return err
			}
			fmt.Fprintf(c.OutOrStdout(), "shard %d is served\n", shard)
			return nil
		},
	}, cli.AlwaysWaits)
}
