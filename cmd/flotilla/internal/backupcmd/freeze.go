package backupcmd

import (
	"fmt"

	"github.com/spf13/cobra"

	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-kv/flotilla/internal/backup/standby"
)

func NewFreezeCommand(g *cli.Globals) *cobra.Command {
	var (
		undo     bool
		location locationFlags
		archive  string
		o        standby.ThawOptions
	)
	command := &cobra.Command{
		Use:   "freeze",
		Short: "Refuse all clients, so that a standby or an export gets the last write",
		Long: `Make the cluster refuse all reads and writes. Its keys stay, and its archive goes on.
So "flotilla take-over" or "flotilla export" can finish without losing a write.

--undo makes the cluster serve again. It refuses if a standby has taken over or an
export has finished, because then both would take writes. To find that out, it asks
the running archive, or reads the archive's location itself. It also refuses if it
can do neither.`,
		Args: cli.CheckArgs,
		RunE: func(c *cobra.Command, _ []string) error {
			if undoFlags := cli.GivenFlags(c, "archive", "key-file", "accept-loss"); undoFlags != "" && !undo {
				return cli.Usagef("without --undo, freeze does not take%s", undoFlags)
			}
			nodes, err := g.Cluster.ConnectNodes()
			if err != nil {
				return err
			}
			defer nodes.Close()
			if !undo {
				if err := standby.Freeze(c.Context(), nodes); err != nil {
					return err
				}
				fmt.Fprintln(c.OutOrStdout(), "The cluster is frozen")
				return nil
			}
			if o.Archive, err = location.locationOf(archive); err != nil {
				return err
			}
			if err := standby.Thaw(c.Context(), nodes, o); err != nil {
				return err
			}
			fmt.Fprintln(c.OutOrStdout(), "The cluster serves")
			return nil
		},
	}
	command.Flags().BoolVar(&undo, "undo", false, "serve clients again")
	command.Flags().StringVar(&archive, "archive", "", "with --undo, the `LOCATION` of the cluster's archive, if no archive process is running")
	command.Flags().BoolVar(&o.AcceptLoss, "accept-loss", false, "with --undo, serve even if another cluster or a Redis may have replaced this one")
	location.addFlags(command)
	return cli.AsOrder(g, command, cli.AlwaysWaits)
}
