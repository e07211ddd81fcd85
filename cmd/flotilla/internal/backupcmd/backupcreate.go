package backupcmd

import (
	"github.com/spf13/cobra"

	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-kv/flotilla/internal/backup"
	"github.com/flotilla-kv/flotilla/internal/backup/backupjob"
)

func newBackupCreateCommand(g *cli.Globals) *cobra.Command {
	var (
		location locationFlags
		copying  copyFlags
		job      = &backupjob.Creation{Cluster: &g.Cluster}
	)
	command := &cobra.Command{
		Use:   "create LOCATION",
		Short: "Back up the whole cluster",
		Long: `Back up the whole cluster as it is at one point in time, near the end of the command.
Everything that was acknowledged before the command began is in the backup.
It has the users too, if yours has the right +acl|list. It has their passwords only
with --key-file.

Nodes may fail meanwhile, and shards may move. If a group has no majority, the
command waits for it for two minutes.

The command refuses a LOCATION that had backups of this cluster and has none now,
such as a share that is not mounted.

With -o json, the standard output has the name of the backup, its time, how many
keys the nodes counted, and its size.`,
		Example: `  flotilla backup create /mnt/backups --keep 30d
  flotilla backup create "s3://backups/flotilla?endpoint=https://s3.example.com&region=eu-1" --key-file backup.key`,
		Args: cli.CheckArgs,
		RunE: func(c *cobra.Command, args []string) (err error) {
			job.Options.BytesPerSecond, job.Retention, err = copying.parse(c)
			if err != nil {
				return err
			}
			job.Repository, err = copying.openLocation(c.Context(), &g.Cluster, &location, args[0])
			if err != nil {
				return err
			}
			defer job.Repository.Close()
			job.Out = c.OutOrStdout()
			job.Stderr = c.ErrOrStderr()
			job.Stage = stagePrinter(job.Stderr)
			job.Confirm = func(warning string) error { return cli.Confirm(c, warning) }
			if g.Output == "json" {
				job.Out = job.Stderr
				job.OnSaved = func(r *backup.Record) error {
					return cli.WriteJSON(c.OutOrStdout(), ContentsJSON{
						ID: r.Name, At: backup.TimeText(r.Time().UnixMilli()), Keys: backupjob.CountKeys(c.Context(), job.Cluster), Bytes: r.Bytes,
					})
				}
			}
			return job.Run(c.Context())
		},
	}
	location.addFlags(command)
	copying.addFlags(command)
	command.Flags().BoolVar(&job.Options.TakeOver, "take-over", false, "take LOCATION over from the cluster that owns it. That cluster can then no longer store backups there")
	command.Flags().BoolVar(&job.Options.AcceptLoss, "accept-loss", false,
		"with --take-over, continue even if this cluster has no keys, is frozen, or was replaced by a standby")
	cli.AddYesFlag(command)
	g.AddOutputFlag(command)
	return command
}
