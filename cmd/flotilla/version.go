package main

import (
	"fmt"

	"github.com/spf13/cobra"

	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/cli"
)

func newVersionCommand(g *cli.Globals) *cobra.Command {
	command := &cobra.Command{
		Use:   "version",
		Short: "Print the version of this program",
		Long: `Print the version of this program. It asks no node; "flotilla node list" shows
what the nodes run.

Nodes of neighbouring releases work together if each understands the protocol
of the other. With -o json, "protocol" is what this build speaks,
"oldest_protocol" the oldest that it understands, and "level" the highest
feature level of a cluster that it supports.`,
		Args: cli.CheckArgs,
		RunE: func(c *cobra.Command, _ []string) error {
			if g.Output == "json" {
				return cli.WriteJSON(c.OutOrStdout(), cli.ThisVersion())
			}
			fmt.Fprintln(c.OutOrStdout(), cli.VersionLine())
			return nil
		},
	}
	g.AddOutputFlag(command)
	return command
}
