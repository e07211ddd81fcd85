package backupcmd

import (
	"context"
	"fmt"
	"io"
	"time"

	"github.com/spf13/cobra"

	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-kv/flotilla/internal/backup"
	"github.com/flotilla-kv/flotilla/internal/backup/backupjob"
	"github.com/flotilla-kv/flotilla/internal/backup/repository"
)

func newBackupArchiveCommand(g *cli.Globals) *cobra.Command {
	var (
		location locationFlags
		copying  copyFlags
		interval time.Duration
		end      bool
	)
	command := &cobra.Command{
		Use:   "archive LOCATION",
		Short: "Add the cluster's writes to the backups, until the command is stopped",
		Long: `Add the cluster's writes to the backups continuously, until the command is stopped.
"flotilla backup restore --at" can then go back to any time.

It begins with a backup. After that it keeps running. If the storage or the cluster
is unavailable, it says so, waits, and resumes. If it has been stopped, run it again:
it continues where it was, as long as the nodes still have the log since then. They
keep it for half an hour, if their disks have room. Otherwise it makes a new backup,
and prints the period that cannot be restored.

If an archive stops, the alert FlotillaArchiveLate fires. To end an archive for good,
run the command with --end.

Restoring takes longer, the older the last backup is. So run "flotilla backup create"
every day too.`,
		Args: cli.CheckArgs,
		RunE: func(c *cobra.Command, args []string) error {
			rate, keep, err := copying.parse(c)
			if err != nil {
				return err
			}
			if interval < time.Second || interval > 10*time.Minute {
				return cli.Usagef("--every %v: want 1s to 10m", interval)
			}
			ctx := c.Context()
			if end {
				return endArchive(ctx, c.OutOrStdout(), g, args[0])
			}
			repo, err := copying.openLocation(ctx, &g.Cluster, &location, args[0])
			if err != nil {
				return err
			}
			defer repo.Close()
			backupjob.WarnOfRisks(ctx, c.ErrOrStderr(), repo)
			nodes, err := g.Cluster.ConnectNodes()
			if err != nil {
				return err
			}
			defer nodes.Close()
			a := &backupjob.Archiver{
				Cluster:    &g.Cluster,
				Nodes:      nodes,
				Repository: repo,
				Reopen:     func(ctx context.Context) (*repository.Repository, error) { return location.open(ctx, args[0]) },
				Retention:  keep,
				Out:        &LockedWriter{Out: c.OutOrStdout()},
				Stage:      stagePrinter(c.ErrOrStderr()),
			}
			return a.Run(ctx, interval, backup.Options{BytesPerSecond: rate})
		},
	}
	location.addFlags(command)
	copying.addFlags(command)
	command.Flags().DurationVar(&interval, "every", 10*time.Second, "how often to store the new writes")
	command.Flags().BoolVar(&end, "end", false, "end the archive at LOCATION for good: nodes keep no more log for it, and its alert stops")
	return command
}

// endArchive runs flotilla backup archive --end. The location does not have to exist.
func endArchive(ctx context.Context, out io.Writer, g *cli.Globals, dest string) error {
	location, err := repository.LocationName(dest)
	if err != nil {
		return err
	}
	nodes, err := g.Cluster.ConnectNodes()
	if err != nil {
		return err
	}
	defer nodes.Close()
	if err := backup.EndArchive(ctx, nodes, location); err != nil {
		return fmt.Errorf("not all nodes know that the archive has ended, run the command again when they are up: %w", err)
	}
	fmt.Fprintf(out, "The archive at %s has ended\n", location)
	return nil
}
