package backupcmd

import (
	"context"
	"errors"

	"github.com/spf13/cobra"

	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-kv/flotilla/internal/backup/exporter"
	"github.com/flotilla-kv/flotilla/internal/storage/unnamed"
)

func NewExportCommand() *cobra.Command {
	var (
		f          followFlags
		redis      cli.RedisFlags
		acceptLoss bool
	)
	command := &cobra.Command{
		Use:   "export LOCATION URL",
		Short: "Copy the cluster that archives to a location into a Redis, until it is frozen",
		Long: `Copy the cluster that archives to LOCATION into an empty single Redis 7.0 or later, or
a Valkey, and keep that up to date. URL is redis://HOST:PORT, or rediss://HOST:PORT
for TLS. The cluster keeps serving. Run "flotilla backup archive LOCATION --every 1s"
against the cluster first.

After "flotilla freeze" the command sends the rest, compares the number of keys, and
ends. Only then does the Redis have whole transactions, and programs may use it.

Nothing else may write to the Redis until then. If anything does, the command ends,
and deletes nothing. If the connection breaks, or the command is run again, it deletes
its own keys and starts anew.

The command refuses a cluster with virtual etcds, which no Redis can store. It also
needs to write to LOCATION, so that "flotilla freeze --undo" knows of its end.`,
		Example: `  flotilla export /mnt/backups redis://10.0.0.9:6379`,
		Args:    cli.CheckArgs,
		RunE: func(c *cobra.Command, args []string) error {
			ctx := c.Context()
			target, err := redis.Server(args[1])
			if err != nil {
				return err
			}
			repo, err := f.location.open(ctx, args[0])
			if err != nil {
				return err
			}
			defer repo.Close()
			if err := unnamed.CheckDir(f.temp); err != nil {
				return err
			}
			e := &exporter.Export{Repository: repo, Redis: target, TempDir: f.temp, AcceptLoss: acceptLoss, Logf: linePrinter(c.OutOrStdout()),
				BeginStage: stagePrinter(c.ErrOrStderr())}
			keys, err := e.Run(ctx)
			if errors.Is(err, context.Canceled) && ctx.Err() != nil {
				return errors.New("the export is not finished: run the command again")
			}
			if err == nil {
				e.Logf("The export is finished: %s has %d keys. Switch the programs to it", target.Addr, keys)
			}
			return err
		},
	}
	f.addFlags(command)
	redis.AddFlags(command)
	command.Flags().BoolVar(&acceptLoss, "accept-loss", false, "leave virtual etcds out, and do without write access to LOCATION")
	return command
}
