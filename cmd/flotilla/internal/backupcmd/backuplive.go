package backupcmd

import (
	"errors"
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/shardlist"
	"github.com/flotilla-kv/flotilla/internal/backup"
	"github.com/flotilla-kv/flotilla/internal/base/bytesize"
	"github.com/flotilla-kv/flotilla/internal/base/phrase"
)

// liveRestoreFlags holds the flags of a restore into a cluster that keeps serving.
type liveRestoreFlags struct {
	backup.LiveRestore
	shardsText string
}

func (f *liveRestoreFlags) addFlags(c *cobra.Command) {
	c.Flags().StringVar(&f.Keys.Prefix, "prefix", "", "restore only the keys that begin with `PREFIX`, in database 0 or that of --database")
	c.Flags().IntVar(&f.Keys.Database, "database", 0, "restore only the keys of the database `N` of Redis clients, with --prefix or all")
	c.Flags().StringVar(&f.shardsText, "shards", "", "restore only the keys in a `LIST` of this cluster's shards, such as 0-63,100")
	c.Flags().BoolVar(&f.KeepExisting, "keep-existing", false, "restore the missing keys while the cluster serves, and change no key that exists")
	c.Flags().BoolVar(&f.AcceptLoss, "accept-loss", false, "restore the data of partitioned workers although they are running, and may overwrite it")
	c.Flags().BoolVar(&f.DryRun, "dry-run", false, "count the keys that would be restored, and write nothing")
}

// parse checks the flags. isLive is false if they ask for a whole restore into an empty cluster.
func (f *liveRestoreFlags) parse(c *cobra.Command) (isLive bool, err error) {
	switch {
	case c.Flags().Changed("prefix") && f.Keys.Prefix == "":
		return false, cli.Usagef("--prefix is empty: leave it out")
	case f.Keys.Database < 0 || f.Keys.Database >= client.Databases:
		return false, cli.Usagef("--database %d: want 0 to %d", f.Keys.Database, client.Databases-1)
	}
	if c.Flags().Changed("shards") {
		if f.Keys.Shards, err = shardlist.Parse(f.shardsText); err != nil {
			return false, cli.Usagef("--shards %v", err)
		}
	}
	f.Keys.AllDatabases = !c.Flags().Changed("prefix") && !c.Flags().Changed("database")
	isLive = f.KeepExisting || !f.Keys.AllDatabases || len(f.Keys.Shards) > 0
	if f.AcceptLoss && !isLive {
		return false, cli.Usagef("--accept-loss is only for a restore into a cluster that serves")
	}
	return isLive, nil
}

// checkCluster fails early if the cluster cannot do the restore, because reading the backup may take long.
func (f *liveRestoreFlags) checkCluster(c *cobra.Command, cluster backup.Cluster) error {
	m, err := cluster.Map(c.Context())
	if err != nil {
		return err
	}
	f.Keys.Sharding = m.Sharding()
	if err := f.Check(m); err != nil || f.DryRun {
		return err
	}
	return backup.CheckWritable(c.Context(), cluster, m)
}

// restore restores the selected keys, and prints the counts. A prefix without keys is not an error, because a script may
// restore the prefixes of many tenants, some of which are empty.
func (f *liveRestoreFlags) restore(c *cobra.Command, b *backup.RebuiltCluster, cluster backup.Cluster) error {
	if err := warnOfBrokenKeys(c, b, &f.Keys); err != nil {
		return err
	}
	began, verb := time.Now(), "written"
	if f.KeepExisting || f.DryRun {
		verb = "checked"
	}
	stage := beginStage(c.ErrOrStderr(), verb)
	counts, err := b.LoadKeys(c.Context(), f.LiveRestore, cluster, stage.progress)
	stage.end()
	if err != nil {
		return err
	}
	missing, existing := counts.Missing, counts.Existing
	switch {
	case f.DryRun:
		printDryRun(c, b.Name, missing, fmt.Sprintf(", and keep %d existing %v", existing.Keys, &f.Keys))
	case f.KeepExisting:
		fmt.Fprintf(c.OutOrStdout(), "%s; kept %d existing %v\n", restoredText(b.Name, missing, began), existing.Keys, &f.Keys)
	default:
		fmt.Fprintln(c.OutOrStdout(), restoredText(b.Name, backup.Contents{Keys: missing.Keys + existing.Keys, Bytes: missing.Bytes + existing.Bytes}, began))
	}
	f.printFollowUps(c.ErrOrStderr(), counts)
	if missing.Keys+existing.Keys+counts.Omitted == 0 {
		fmt.Fprintf(c.ErrOrStderr(), "flotilla: warning: backup %s has no %v, or they have expired. "+
			"Check the selection, or choose an earlier backup or time: see flotilla events --people\n", b.Name, &f.Keys)
	}
	if len(counts.Sets) > 0 && !f.DryRun && !f.AcceptLoss {
		return errors.New("the keys are restored, but workers have started meanwhile, and may have overwritten some")
	}
	return nil
}

// printFollowUps says what the restore cannot do by itself.
func (f *liveRestoreFlags) printFollowUps(stderr io.Writer, counts backup.LiveCounts) {
	if counts.Omitted > 0 {
		fmt.Fprintf(stderr, "flotilla: left out %s of locks, partitioned workers and owners. Locks and workers recover by themselves, "+
			"but a program with an Owner must put its keys again\n", phrase.Count(counts.Omitted, "key"))
	}
	for _, set := range counts.Sets {
		advice := "restart them now"
		if f.DryRun {
			advice = "stop them before the restore"
		}
		fmt.Fprintf(stderr, "flotilla: warning: the running workers of set %q do not see restored keys, and may overwrite them: %s\n", set.Name, advice)
	}
	if f.KeepExisting && len(counts.Etcds) > 0 {
		fmt.Fprintf(stderr, "flotilla: virtual etcds that exist get no keys back: %s. To replace one with its backup, "+
			"run flotilla etcd delete first, which loses its later writes\n", strings.Join(counts.Etcds, ", "))
	}
}

func printDryRun(c *cobra.Command, name string, missing backup.Contents, keptText string) {
	fmt.Fprintf(c.OutOrStdout(), "backup %s would restore %d keys, %s%s. Nothing was changed\n", name, missing.Keys, bytesize.Text(missing.Bytes), keptText)
}
