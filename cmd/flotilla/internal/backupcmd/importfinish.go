package backupcmd

import (
	"github.com/spf13/cobra"

	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-kv/flotilla/internal/backup/importer"
)

func newImportFinishCommand(g *cli.Globals) *cobra.Command {
	var (
		redis         cli.RedisFlags
		sourceStopped bool
	)
	command := &cobra.Command{
		Use:   "finish SOURCE",
		Short: "Switch over from the source of an import to the cluster",
		Long: `Switch over from the source of an import to the cluster, while "flotilla import"
runs. The command refuses if the import is more than a second behind.

It makes the source refuse writes, waits until the cluster has the last of them,
opens the cluster, and disconnects the clients of the source. Then point your
programs at the cluster. If the command fails early, the source takes writes again.

If the source has a configuration file, the command runs CONFIG REWRITE, so that it
refuses writes after a restart too. If that fails, the switch is undone.

It refuses if the cluster may lack writes: if the source has evicted keys
unexpectedly, or if a server of the source has writes that were not imported, as
after a failover. That also holds with --source-stopped.`,
		Args: cli.CheckArgs,
		RunE: func(c *cobra.Command, args []string) error {
			switch rewriteFlags := cli.GivenFlags(c, "rewrite-config", "no-rewrite-config"); {
			case sourceStopped && rewriteFlags != "":
				return cli.Usagef("--source-stopped changes nothing at the source, so it does not take%s", rewriteFlags)
			case c.Flags().Changed("rewrite-config") && c.Flags().Changed("no-rewrite-config"):
				return cli.Usagef("--rewrite-config and --no-rewrite-config cannot be used together")
			}
			source, err := redis.Server(args[0])
			if err != nil {
				return err
			}
			return runImport(c, g, "", func(im *importer.Import) (string, error) {
				err := im.Finish(c.Context(), source, sourceStopped)
				return finishedText(im, sourceStopped), err
			})
		},
	}
	redis.AddFlags(command)
	command.Flags().BoolVar(&sourceStopped, "source-stopped", false,
		"change nothing at the source, because nothing writes to it any more, or it is down")
	command.Flags().Bool("accept-loss", false, "open the cluster even if it may lack writes of the source")
	command.Flags().Bool("rewrite-config", false, "also refuse a source without a configuration file, which takes writes again after a restart")
	command.Flags().Bool("no-rewrite-config", false, "do not run CONFIG REWRITE, as for a rehearsal. The source takes writes again after a restart")
	return cli.AsOrder(g, command, cli.AlwaysWaits)
}

// rewriteChoice returns what the flags of import finish say about CONFIG REWRITE.
func rewriteChoice(c *cobra.Command) importer.Rewrite {
	if never, _ := c.Flags().GetBool("no-rewrite-config"); never {
		return importer.RewriteNever
	}
	if always, _ := c.Flags().GetBool("rewrite-config"); always {
		return importer.RewriteAlways
	}
	return importer.RewriteIfConfigured
}

// finishedText is the last line of a successful import finish.
func finishedText(im *importer.Import, sourceStopped bool) string {
	advice := "The source refuses writes until it restarts: switch your programs now"
	if im.HasSavedRefusal() {
		advice = "The source refuses writes, also after a restart: switch your programs now"
	}
	switch {
	case sourceStopped:
		return "The cluster is open. What is written to the source from now on does not reach it"
	case im.MayLackWrites():
		return "The cluster is open, but note the warnings above. " + advice
	}
	return "The cluster has all writes, and is open. " + advice
}
