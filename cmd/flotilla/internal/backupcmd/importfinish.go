package backupcmd

import (
	"github.com/spf13/cobra"

	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-kv/flotilla/internal/ops/importer"
)

func newImportFinishCommand(g *cli.Globals) *cobra.Command {
	var (
		redis         cli.RedisFlags
		sourceStopped bool
		rewriteConfig bool
	)
	command := &cobra.Command{
		Use:   "finish SOURCE",
		Short: "Switch over from the source of an import to the cluster",
		Long: `Switch over from the source of an import to the cluster, while "flotilla import"
runs. The command refuses if the import is more than a second behind.

It makes the source refuse writes, waits until the cluster has the last of them,
opens the cluster, and disconnects the clients of the source. Then point your
programs at the cluster. If the command fails early, the source takes writes again.

It refuses if the cluster may lack writes: if the source has evicted keys
unexpectedly, or if a server of the source has writes that were not imported, as
after a failover. That also holds with --source-stopped.`,
		Args: cli.CheckArgs,
		RunE: func(c *cobra.Command, args []string) error {
			if sourceStopped && rewriteConfig {
				return cli.Usagef("--rewrite-config cannot be used with --source-stopped, which changes nothing at the source")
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
	command.Flags().BoolVar(&rewriteConfig, "rewrite-config", false,
		"run CONFIG REWRITE at the source, so that it also refuses writes after a restart")
	return cli.AsOrder(g, command, cli.AlwaysWaits)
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
