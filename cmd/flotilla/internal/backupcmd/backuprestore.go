package backupcmd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"slices"
	"strconv"
	"time"

	"github.com/spf13/cobra"

	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-kv/flotilla/internal/base/bytesize"
	"github.com/flotilla-kv/flotilla/internal/etcd/store"
	"github.com/flotilla-kv/flotilla/internal/ops/admin"
	"github.com/flotilla-kv/flotilla/internal/ops/backup"
	"github.com/flotilla-kv/flotilla/internal/ops/backup/repository"
	"github.com/flotilla-kv/flotilla/internal/ops/backupjob"
	"github.com/flotilla-kv/flotilla/internal/ops/importer"
	"github.com/flotilla-kv/flotilla/internal/ops/report"
	"github.com/flotilla-kv/flotilla/internal/ops/standby"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// RestorePoint holds the flags that select a backup, or a time in an archive.
type RestorePoint struct {
	name       string
	timeText   string
	occurrence int
	clusterID  string
	TempDir    string

	// omitsArchive is true if the restore leaves out archived writes: the method plan has chosen the last backup by
	// default, and an archive continues after that backup.
	omitsArchive bool
	// usersRecords has the users that belong to the restore. The method Find sets it.
	usersRecords backup.UsersRecords
}

func (m *RestorePoint) addFlags(c *cobra.Command) {
	c.Flags().StringVar(&m.name, "backup", "", "`NAME` of the backup, see flotilla backup list (default: the last one)")
	c.Flags().StringVar(&m.timeText, "at", "", "go back to this `TIME`, such as 2026-12-20T14:03:07Z. It must be covered by an archive")
	c.Flags().IntVar(&m.occurrence, "occurrence", 0, "if --at is ambiguous because clocks were wrong, restore the `N`th match. Without it, the command lists them")
	c.Flags().StringVar(&m.clusterID, "cluster", "", "`ID` of the cluster, if several have stored backups there (default: the one that owns the location)")
	c.Flags().StringVar(&m.TempDir, "temp", "", "`DIR` for temporary files, about as large as the data (default: the system's)")
}

// check returns an error if the flags are wrong, whatever the location has.
func (m *RestorePoint) check() error {
	if m.name != "" && m.timeText != "" {
		return cli.Usagef("--backup and --at cannot be used together")
	}
	lacksTime := m.occurrence > 0 && m.timeText == ""
	if m.occurrence < 0 || lacksTime {
		return cli.Usagef("--occurrence %d: want 1 or more, with --at", m.occurrence)
	}
	if m.timeText == "" {
		return nil
	}
	_, err := m.parseTime()
	return err
}

func (m *RestorePoint) parseTime() (time.Time, error) {
	t, err := time.Parse(time.RFC3339, m.timeText)
	if err != nil {
		return t, cli.Usagef("--at %q: want a time with its zone, such as 2026-12-20T14:03:07Z", m.timeText)
	}
	return t, nil
}

// plan selects the records that are needed for the restore. owner is the ID of the cluster that owns the location.
// Warnings go to stderr.
func (m *RestorePoint) plan(records []*backup.Record, owner string, stderr io.Writer) (name string, p *backup.Plan, err error) {
	if err := m.check(); err != nil {
		return "", nil, err
	}
	if m.clusterID != "" {
		records = backup.RecordsOf(m.clusterID, records)
		if len(records) == 0 {
			return "", nil, fmt.Errorf("cluster %q has no backups here: see flotilla backup list", m.clusterID)
		}
	}
	if m.timeText != "" {
		return m.planAt(records, owner, stderr)
	}
	if m.name == "" {
		records, err = backup.RecordsOfOwnerAt(records, owner, math.MaxInt64)
		if err != nil {
			return "", nil, err
		}
	}
	for _, r := range slices.Backward(records) {
		if r.IsWhole() && (r.Name == m.name || m.name == "") {
			m.omitsArchive = m.name == "" && warnOfArchive(stderr, records, r)
			p, err = backup.PlanForMoment([]*backup.Record{r}, r.Cut)
			return r.Name, p, err
		}
	}
	if m.name == "" {
		return "", nil, errors.New("there is no backup")
	}
	return "", nil, fmt.Errorf("there is no backup %q: see flotilla backup list", m.name)
}

// warnOfArchive prints a warning if the archive continues after the last backup, and reports whether it did. All
// records must belong to one cluster.
func warnOfArchive(stderr io.Writer, records []*backup.Record, last *backup.Record) bool {
	spans, periods := backup.Spans(records), backup.Periods(records)
	if len(spans) == 0 || len(periods) == 0 || spans[len(spans)-1].To <= last.Cut {
		return false
	}
	archivedSince := time.Duration(spans[len(spans)-1].To-last.Cut) * time.Millisecond
	fmt.Fprintf(stderr, "flotilla: warning: the archive continues for %v after backup %s. To include these writes, add --at %s\n",
		archivedSince, last.Name, backup.TimeText(periods[len(periods)-1].To))
	return true
}

// planAt implements the method plan for --at. If the clocks showed that time more than once, the returned name identifies the
// occurrence.
func (m *RestorePoint) planAt(records []*backup.Record, owner string, stderr io.Writer) (name string, p *backup.Plan, err error) {
	restoreTime, err := m.parseTime()
	if err != nil {
		return "", nil, err
	}
	records, err = backup.RecordsOfOwnerAt(records, owner, restoreTime.UnixMilli())
	if err != nil {
		return "", nil, err
	}
	p, choice, err := backup.PlanForWallTime(records, restoreTime.UnixMilli(), m.occurrence)
	if err != nil {
		return "", nil, err
	}
	name = restoreTime.UTC().Format(time.RFC3339Nano)
	if !choice.IsPlain(restoreTime.UnixMilli()) {
		fmt.Fprintf(stderr, "going back to %v\n", choice)
	}
	if choice.Moment != restoreTime.UnixMilli() {
		name += "-" + strconv.FormatInt(choice.Moment, 36)
	}
	return name, p, nil
}

// confirm asks whether a restore may leave out the writes of an archive. Call it after all checks that need no data.
func (m *RestorePoint) confirm(c *cobra.Command, isDryRun bool) error {
	if !m.omitsArchive || isDryRun {
		return nil
	}
	return cli.Confirm(c, "The writes after this backup will not be restored.")
}

// Find reads the records at a location, and calls the method plan.
func (m *RestorePoint) Find(ctx context.Context, repo *repository.Repository, stderr io.Writer) (name string, p *backup.Plan, err error) {
	records, err := backup.LoadRecords(ctx, repo)
	if err != nil {
		return "", nil, err
	}
	owner, err := repo.Owner(ctx)
	if err != nil {
		return "", nil, err
	}
	if name, p, err = m.plan(records, owner, stderr); err != nil {
		return "", nil, err
	}
	m.usersRecords = backup.FindUsers(records, p.ClusterID, owner)
	return name, p, nil
}

// Rebuild reconstructs the cluster's data in a temporary directory, and passes it to the function use. It shows the
// progress on out.
func (m *RestorePoint) Rebuild(ctx context.Context, repo *repository.Repository, name string, p *backup.Plan, out io.Writer, use func(*backup.RebuiltCluster) error) error {
	dir, remove, err := backupjob.TempDir(m.TempDir)
	if err != nil {
		return err
	}
	defer remove()
	return rebuildIn(ctx, dir, repo, name, p, out, use)
}

// rebuildIn is like Rebuild, but uses dir for the temporary files.
func rebuildIn(ctx context.Context, dir string, repo *repository.Repository, name string, p *backup.Plan, out io.Writer, use func(*backup.RebuiltCluster) error) error {
	readStage := beginStage(out, "read")
	defer readStage.end()
	rebuilt, err := backup.Rebuild(ctx, repo, name, p, dir, readStage.progress)
	readStage.end()
	if err != nil {
		return err
	}
	return errors.Join(use(rebuilt), rebuilt.Close())
}

func newBackupRestoreCommand(g *cli.Globals) *cobra.Command {
	var (
		location locationFlags
		point    RestorePoint
		live     liveRestoreFlags
		users    restoredUsers
		bump     cli.RevisionBump = store.RestoreIncrement
	)
	command := &cobra.Command{
		Use:   "restore LOCATION",
		Short: "Write a backup into a cluster",
		Long: `Write a backup into a cluster without keys. It can have any number of nodes,
groups and shards. Expiries keep their time.

By default the command restores the last backup. If an archive continues after it,
the command prints the value of --at that includes these writes.

Until all keys are there and have been compared with the backup, the cluster does
not serve clients. If the command is interrupted, run it again with the same flags:
it continues.

With --users the cluster gets the users that it lacks before it opens, and enforces
rights if the old one did. They are the newest users at LOCATION, whichever time you
restore. Only an encrypted location has their passwords.

With --keep-existing the cluster may have keys, and keeps serving. The command brings
back the missing keys, and never changes one that exists. Keys that were deleted on
purpose return too. The keys of locks, owners and partitioned workers are left out.

With --prefix, --database or --shards only some keys are written, and the cluster keeps
serving. If it has such keys that are not as in the backup, the command refuses and
writes nothing, unless you add --keep-existing.`,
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
			if isLive && users.installs {
				return cli.Usagef("--users is only for a whole restore: see flotilla backup users")
			}
			repo, err := location.open(ctx, args[0])
			if err != nil {
				return err
			}
			defer repo.Close()
			nodes, err := g.Cluster.ConnectNodes()
			if err != nil {
				return err
			}
			defer nodes.Close()
			name, p, err := point.Find(ctx, repo, c.ErrOrStderr())
			if err != nil {
				return err
			}
			if err := warnOfEarlierClear(c, &g.Cluster, nodes, p, &live.Keys); err != nil {
				return err
			}
			if point.omitsArchive && live.KeepExisting {
				fmt.Fprintln(c.ErrOrStderr(), "To undo a delete, use the time before it instead: see flotilla events --people")
			}
			if isLive {
				if err := live.checkCluster(c, nodes); err != nil {
					return err
				}
				if err := point.confirm(c, live.DryRun); err != nil {
					return err
				}
				err := point.Rebuild(ctx, repo, name, p, c.ErrOrStderr(), func(b *backup.RebuiltCluster) error {
					b.RaiseRevisions(int64(bump))
					return live.restore(c, b, nodes)
				})
				if err != nil && ctx.Err() != nil && !live.DryRun {
					return errors.New("interrupted: some keys may have been restored. To restore the others, run the command again")
				}
				return err
			}
			users.cluster, users.certificate = nodes, g.Cluster.Certificate()
			if err := users.read(ctx, repo, point.usersRecords); err != nil {
				return err
			}
			if live.DryRun {
				if err := backup.CheckEmpty(ctx, name, nodes); err != nil {
					return err
				}
				return point.Rebuild(ctx, repo, name, p, c.ErrOrStderr(), func(b *backup.RebuiltCluster) error { return countAll(c, b) })
			}
			if err := restoreAll(c, &point, repo, name, p, nodes, bump, &users); err != nil {
				return err
			}
			if err := users.finish(c, args[0]); err != nil {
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
	command.Flags().BoolVar(&users.installs, "users", false, "install the newest users too, and enforce rights if the old cluster did")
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
		"The old cluster can then no longer store backups there.\n", cli.ShellQuote(dest), cli.GivenFlags(c, "server", "tls-ca", "tls-cert", "tls-key", "key-file"))
}

// restoreAll restores the whole backup. It reads the backup before it closes the cluster to clients, because the
// backup may turn out to be damaged.
func restoreAll(c *cobra.Command, point *RestorePoint, repo *repository.Repository, name string, p *backup.Plan, nodes *admin.Nodes,
	bump cli.RevisionBump, users *restoredUsers) error {
	ctx := c.Context()
	dir, remove, err := backupjob.TempDir(point.TempDir)
	if err != nil {
		return err
	}
	defer remove()
	isRestored, err := backup.CheckRestorable(ctx, name, nodes)
	if err != nil {
		return err
	}
	if isRestored {
		fmt.Fprintf(c.OutOrStdout(), "restored backup %s: an earlier attempt had written all keys, and the cluster now serves them\n", name)
		return nil
	}
	if err := point.confirm(c, false /* isDryRun */); err != nil {
		return err
	}
	return rebuildIn(ctx, dir, repo, name, p, c.ErrOrStderr(), func(b *backup.RebuiltCluster) error {
		b.RaiseRevisions(int64(bump))
		var warning string
		b.BeforeOpening = func(ctx context.Context, m *shardmap.Map) {
			// The setting comes first, because the rights may not allow the caller to change it.
			warning = backup.InheritNotifications(ctx, nodes, users.records.Own)
			users.transfer(ctx, m)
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

func newBackupAbandonCommand(g *cli.Globals) *cobra.Command {
	var (
		acceptLoss bool
		location   locationFlags
		archive    string
		redis      cli.RedisFlags
	)
	command := &cobra.Command{
		Use:   "abandon NAME",
		Short: "Give up an interrupted restore, an import or a standby, and delete its keys",
		Long: `End a restore that was interrupted, if you do not want to repeat it. What it has written is
deleted, and the cluster serves again, without keys. The cluster's error messages
name the backup. A standby or an import is given up in the same way, but the command
refuses if the cluster may hold the only copy of the keys. To let it check the source
of an import, give it the same --redis-* flags as the import.

If the restore was interrupted when all keys were there and some could already be used,
nothing is deleted, and the cluster serves them all.`,
		Args: cli.CheckArgs,
		RunE: func(c *cobra.Command, args []string) error {
			nodes, err := g.Cluster.ConnectNodes()
			if err != nil {
				return err
			}
			defer nodes.Close()
			if args[0] == importer.Name && !acceptLoss {
				if err := checkAbandonImport(c, g, nodes, &redis); err != nil {
					return err
				}
			}
			if args[0] == importer.Name {
				return importer.Abandon(c.Context(), nodes)
			}
			if standby.IsStandbyName(args[0]) {
				archiveLocation, err := location.locationOf(archive)
				if err != nil {
					return err
				}
				return standby.AbandonStandby(c.Context(), args[0], nodes, standby.AbandonOptions{Archive: archiveLocation, AcceptLoss: acceptLoss,
					Warn: cli.WarnAndConfirm(c, "If the primary and its archive are lost, this deletes the only copy.")})
			}
			return backup.Abandon(c.Context(), args[0], nodes)
		},
	}
	command.Flags().BoolVar(&acceptLoss, "accept-loss", false, "delete the keys even if they may be the only copy")
	command.Flags().StringVar(&archive, "archive", "", "for a standby, the `LOCATION` of the archive that it follows")
	redis.AddFlags(command)
	cli.AddYesFlag(command)
	location.addFlags(command)
	return cli.AsOrder(g, command, cli.AlwaysWaits)
}
