package backupcmd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/spf13/cobra"

	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-kv/flotilla/internal/backup"
	"github.com/flotilla-kv/flotilla/internal/backup/backupjob"
	"github.com/flotilla-kv/flotilla/internal/backup/repository"
	"github.com/flotilla-kv/flotilla/internal/base/bytesize"
	"github.com/flotilla-kv/flotilla/internal/etcd/store"
	"github.com/flotilla-kv/flotilla/internal/ops/report"
	"github.com/flotilla-kv/flotilla/internal/storage/unnamed"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

func newBackupRestoreCommand(g *cli.Globals) *cobra.Command {
	var (
		location locationFlags
		point    RestorePoint
		live     liveRestoreFlags
		users    usersFlags
		bump     cli.RevisionBump = store.RestoreIncrement
	)
	command := &cobra.Command{
		Use:   "restore LOCATION",
		Short: "Write a backup into a cluster",
		Long: `Write a backup into a cluster without keys. It can have any number of nodes,
groups and shards. Expiries keep their time.

By default the command restores the newest time that a backup or the archive covers.

Until all keys are there and have been compared with the backup, the cluster does
not serve clients. If the command is interrupted, run it again with the same flags:
it continues with the time that it chose first.

Before it opens, the cluster gets the users that it lacks, and enforces rights if the
old one did. They are the newest users at LOCATION, whichever time you restore. If
LOCATION is not encrypted, that needs --users, because whoever can write to it could
add a user. Such a location has no passwords. Only with --no-users does the cluster
open less protected than the old one.

With --keep-existing the cluster may have keys, and keeps serving. The command brings
back the missing keys, and never changes one that exists. Keys that were deleted on
purpose return too. The keys of locks, owners and partitioned workers are left out.

With --prefix, --database or --shards only some keys are written, and the cluster keeps
serving. If it has such keys that are not as in the backup, the command refuses and
writes nothing, unless you add --keep-existing.

If an archive continues after the last backup, these restores into a cluster that
serves need --at or --backup.`,
		Example: `  flotilla backup restore /mnt/backups
  flotilla backup restore /mnt/backups --at 2026-12-20T14:03:07Z
  flotilla backup restore /mnt/backups --keep-existing --prefix user: --dry-run
  flotilla backup restore /mnt/backups --keep-existing --shards 0-63
  flotilla backup restore /mnt/backups --database 3`,
		Args: cli.CheckArgs,
		RunE: func(c *cobra.Command, args []string) error {
			ctx := c.Context()
			isLive, err := live.parse(c)
			if err = cmp.Or(err, point.check()); err != nil {
				return err
			}
			choice, err := users.choice()
			if err != nil {
				return err
			}
			if isLive && choice != "" {
				return cli.Usagef("--users and --no-users are only for a whole restore: see flotilla backup users")
			}
			repo, err := location.open(ctx, args[0])
			if err != nil {
				return err
			}
			defer repo.Close()
			connections, err := g.Cluster.ConnectNodes()
			if err != nil {
				return err
			}
			defer connections.Close()
			nodes := successorOf(&g.Cluster, connections, choice)
			point.isPartial = isLive
			if !isLive {
				if err := point.findInterrupted(ctx, nodes); err != nil {
					return err
				}
			}
			name, p, err := point.Find(ctx, repo, c.ErrOrStderr())
			if err != nil {
				return err
			}
			if isLive {
				if err := live.checkCluster(c, nodes); err != nil {
					return err
				}
			}
			if err := checkEarlierClears(c, &g.Cluster, nodes, p, point.lastBackup, &live.LiveRestore); err != nil {
				return err
			}
			if isLive {
				err := point.Rebuild(ctx, repo, name, p, c.ErrOrStderr(), func(b *backup.RebuiltCluster) error {
					b.RaiseRevisions(int64(bump))
					return live.restore(c, b, nodes)
				})
				if err != nil && ctx.Err() != nil && !live.DryRun {
					return errors.New("interrupted: some keys may have been restored. To restore the others, run the command again")
				}
				return err
			}
			restored := &restoredUsers{choice: choice, records: point.usersRecords, cluster: nodes, credentials: credentialsOf(g)}
			if err := restored.prepare(ctx, repo); err != nil {
				return err
			}
			if live.DryRun {
				if err := backup.CheckEmpty(ctx, name, nodes); err != nil {
					return err
				}
				return point.Rebuild(ctx, repo, name, p, c.ErrOrStderr(), func(b *backup.RebuiltCluster) error { return countAll(c, b) })
			}
			if err := restoreAll(c, &point, repo, name, p, nodes, bump, restored); err != nil {
				return err
			}
			if err := restored.finish(c, args[0]); err != nil {
				return err
			}
			printTakeOverHint(c, repo, nodes, args[0])
			return nil
		},
	}
	location.addFlags(command)
	point.addFlags(command)
	cli.AddYesFlag(command)
	command.Flags().Var(&bump, "bump-revision", "start virtual etcds `N` revisions above a base that grows with the time of the restore")
	users.addFlags(command)
	live.addFlags(command)
	return command
}

// printTakeOverHint explains how the restored cluster can store backups at the location that it was restored from.
// It is only a hint, and not done automatically, because the original cluster is often still running.
func printTakeOverHint(c *cobra.Command, repo *repository.Repository, cluster backup.Cluster, dest string) {
	owner, err := repo.Owner(c.Context())
	if err == nil {
		var m *shardmap.Map
		m, err = cluster.Map(c.Context())
		if err == nil && owner == m.ClusterID {
			return
		}
	}
	if err != nil {
		fmt.Fprintf(c.ErrOrStderr(), "All keys are restored, but it is not known whether this cluster may store backups there: %v\n", err)
		return
	}
	fmt.Fprintf(c.ErrOrStderr(), "Only if this cluster permanently replaces the old one: run `flotilla backup create %s --take-over%s`. "+
		"The old cluster can then no longer store backups there.\n", cli.ShellQuote(dest), cli.GivenFlags(c, "server", "tls-ca", "tls-cert", "tls-key", "login", "login-password-file", "key-file"))
}

// restoreAll restores the whole backup. It reads the backup before it closes the cluster to clients, because the
// backup may turn out to be damaged.
func restoreAll(c *cobra.Command, point *RestorePoint, repo *repository.Repository, name string, p *backup.Plan, nodes backup.Cluster,
	bump cli.RevisionBump, users *restoredUsers) error {
	ctx := c.Context()
	if err := unnamed.CheckDir(point.TempDir); err != nil {
		return err
	}
	isRestored, err := backup.CheckRestorable(ctx, name, nodes)
	if err != nil {
		return err
	}
	if isRestored {
		fmt.Fprintf(c.OutOrStdout(), "restored backup %s: an earlier attempt had written all keys, and the cluster now serves them\n", name)
		return nil
	}
	return point.Rebuild(ctx, repo, name, p, c.ErrOrStderr(), func(b *backup.RebuiltCluster) error {
		b.RaiseRevisions(int64(bump))
		var warning string
		b.BeforeOpening = func(ctx context.Context) error {
			// The setting comes first, because the rights may not allow the caller to change it.
			warning = backup.InheritNotifications(ctx, nodes, users.records.Own)
			return users.install(ctx)
		}
		if err := warnOfBrokenKeys(c, b, nil /* selection */); err != nil {
			return err
		}
		began := time.Now()
		writeStage := beginStage(c.ErrOrStderr(), "written")
		contents, err := b.Load(ctx, nodes, writeStage.progress)
		writeStage.end()
		if warning != "" {
			fmt.Fprintln(c.ErrOrStderr(), "flotilla: warning:", warning)
		}
		if err == nil {
			fmt.Fprintln(c.OutOrStdout(), restoredText(name, contents, began))
		}
		return err
	})
}

// countAll is the dry run of restoreAll.
func countAll(c *cobra.Command, b *backup.RebuiltCluster) error {
	if err := warnOfBrokenKeys(c, b, nil /* selection */); err != nil {
		return err
	}
	countStage := beginStage(c.ErrOrStderr(), "counted")
	contents, err := b.CountContents(c.Context(), countStage.progress)
	countStage.end()
	if err == nil {
		printDryRun(c, b.Name, contents, "" /* keptText */)
	}
	return err
}

// warnOfBrokenKeys names the selected values that lack a part. They are restored like all others, because their other
// parts may be the last copy.
func warnOfBrokenKeys(c *cobra.Command, b *backup.RebuiltCluster, selection *backup.KeySelection) error {
	names, err := b.BrokenKeys(c.Context(), selection)
	if len(names) > 0 {
		backupjob.PrintBrokenKeys(c.ErrOrStderr(), names)
		fmt.Fprintf(c.ErrOrStderr(), "flotilla: warning: %s in backup %s. Delete these keys afterwards, "+
			"and restore them from an earlier backup\n", report.BrokenText(len(names)), b.Name)
	}
	return err
}

func restoredText(name string, contents backup.Contents, began time.Time) string {
	return fmt.Sprintf("restored backup %s: %d keys, %s in %v", name, contents.Keys, bytesize.Text(contents.Bytes), time.Since(began).Round(100*time.Millisecond))
}
