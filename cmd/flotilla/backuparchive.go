package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/spf13/cobra"

	"github.com/flotilla-kv/flotilla/internal/ops/backup"
	"github.com/flotilla-kv/flotilla/internal/ops/backup/repository"
)

func newBackupArchiveCommand(g *globals) *cobra.Command {
	var (
		at    backupLocation
		paced pacing
		every time.Duration
		end   bool
		o     backup.Options
	)
	command := &cobra.Command{
		Use:   "archive DEST",
		Short: "Add to the backups what happens, until the command is stopped",
		Long: `Add to the backups what happens in the cluster, until the command is stopped.
"flotilla backup restore --at" can then go back to any time.

It begins with a backup. After that it keeps running. If the storage or the cluster
is unavailable, it says so, waits, and resumes. If it has been stopped, run it again:
it continues where it was, as long as the nodes still have the log since then. They
keep it for half an hour, if their disks have room. Otherwise it makes a new backup,
and says from when to when there is nothing.

If an archive stops, the alert FlotillaArchiveLate fires. To end an archive for good,
run the command with --end.

Restoring takes longer, the older the last backup is. So run "flotilla backup create"
every day too.`,
		Args: checkArgs,
		RunE: func(c *cobra.Command, args []string) error {
			rate, keep, err := paced.parse()
			if err != nil {
				return err
			}
			if every < time.Second || every > 10*time.Minute {
				return usagef("--every %v: want 1s to 10m", every)
			}
			ctx := c.Context()
			if end {
				return endArchive(ctx, c.OutOrStdout(), g, args[0])
			}
			to, err := at.create(ctx, args[0])
			if err != nil {
				return err
			}
			defer to.Close()
			tellRisks(ctx, c.ErrOrStderr(), to)
			nodes, err := newClusterNodes(g)
			if err != nil {
				return err
			}
			defer nodes.close()
			a := &archiver{out: &lockedWriter{to: c.OutOrStdout()}, keep: keep,
				copying: beginStage(c.ErrOrStderr(), "copied"), nodes: nodes, to: to}
			defer a.copying.end()
			open := func(ctx context.Context) (*repository.Repository, error) { return at.open(ctx, args[0]) }
			a.shards = lostShardsWatch{g: g, out: a.out}
			a.tidier = &tidier{out: a.out, keep: keep, open: open}
			o.BytesPerSecond, o.Sizes, o.Progress = rate, groupSizes(ctx, g), a.copying.progress
			return a.run(ctx, every, o)
		},
	}
	at.addFlags(command)
	paced.addFlags(command)
	command.Flags().DurationVar(&every, "every", 10*time.Second, "how often to store what has happened")
	command.Flags().BoolVar(&end, "end", false, "end the archive at DEST for good: nodes keep no more log for it, and its alert stops")
	return command
}

// endArchive runs flotilla backup archive --end. The place may be gone.
func endArchive(ctx context.Context, out io.Writer, g *globals, dest string) error {
	place, err := repository.Place(dest)
	if err != nil {
		return err
	}
	nodes, err := newClusterNodes(g)
	if err != nil {
		return err
	}
	defer nodes.close()
	if err := backup.EndArchive(ctx, nodes, place); err != nil {
		return fmt.Errorf("not all nodes know that the archive has ended, run the command again when they are up: %w", err)
	}
	fmt.Fprintf(out, "The archive at %s has ended\n", place)
	return nil
}

// archiver runs flotilla backup archive.
type archiver struct {
	out  io.Writer
	keep time.Duration

	copying *stage // until the first record is saved

	nodes  *clusterNodes
	to     *repository.Repository
	groups int // in the last record
	tidier *tidier
	shards lostShardsWatch
	stored int64
}

func (a *archiver) run(ctx context.Context, every time.Duration, o backup.Options) error {
	ctx, stop := context.WithCancelCause(ctx)
	defer a.tidier.wait()
	defer stop(nil)
	waits := func(reason error, waited time.Duration) {
		if isDenied(reason) {
			stop(reason)
		} else {
			a.waits(reason, waited)
		}
	}
	running := backup.Archive{Cluster: a.nodes, To: a.to, Every: every, Options: o, Save: a.save, Saved: a.saved, Waits: waits, Full: a.full}
	err := running.Run(ctx)
	if why := context.Cause(ctx); isDenied(why) {
		return why
	}
	if errors.Is(err, context.Canceled) && ctx.Err() != nil && !errors.Is(err, backup.ErrOtherCluster) {
		return nil // stopped
	}
	return err
}

// waits tells why the archive cannot go on, or that it goes on.
func (a *archiver) waits(reason error, waited time.Duration) {
	if reason == nil {
		fmt.Fprintf(a.out, "The archive goes on after %v\n", waited.Round(time.Second))
		return
	}
	fmt.Fprintf(a.out, "The archive waits, and goes on as soon as it can: %v\n", reason)
}

// archiveReport says what an archive has, now that it has saved r, and what it lacks. own are the records of the
// cluster.
func archiveReport(own []*backup.Record, r *backup.Record) string {
	before := int64(0) // how far the archive was
	for _, other := range own {
		if other.Archived && other.Cut < r.Cut {
			before = other.Cut
		}
	}
	since := r.Cut
	for _, s := range backup.Spans(own) {
		if s.From <= r.Cut && r.Cut <= s.To {
			since = s.From
		}
	}
	from := backup.TimeText(since)
	switch {
	case before == 0:
		return "The archive begins at " + from
	case before < since:
		return fmt.Sprintf("The archive has nothing between %s and %s. It continues, and has any time since then", backup.TimeText(before), from)
	}
	return "The archive continues. It has any time since " + from
}

// save saves a record.
func (a *archiver) save(ctx context.Context, r *backup.Record) (err error) {
	a.copying.end()
	if r.IsWhole() { // With --keep, such a record replaces the earlier backups.
		a.shards.check(ctx)
		r.LacksShards = a.shards.lost
	}
	a.stored, err = saveBackup(ctx, a.to, r, a.stored)
	return err
}

// saved says what the archive has if that has changed, and tidies up now and then.
func (a *archiver) saved(ctx context.Context, r *backup.Record) error {
	if time.Since(a.shards.checked) >= lostShardsEvery {
		a.shards.check(ctx)
	}
	if !a.shards.lost {
		telling, cancel := context.WithTimeout(ctx, completeTimeout)
		_ = backup.Complete(telling, a.nodes, r) // This is for flotilla status, and the next record repeats it.
		cancel()
	}
	if r.HasState() || len(r.Groups) != a.groups { // the first, or groups were founded or removed, or lost their log
		records, err := backup.Records(ctx, a.to)
		if err != nil {
			return err
		}
		fmt.Fprintln(a.out, archiveReport(backup.Of(r.ClusterID, records), r))
	}
	a.groups = len(r.Groups)
	a.tidier.saved(ctx, r)
	return nil
}

// full deletes what is outdated, because nothing more can be stored. First the records: the lock needs a little room.
func (a *archiver) full(ctx context.Context) {
	if a.keep == 0 {
		return
	}
	_, err := deleteOutdated(ctx, a.to, a.keep)
	if err == nil {
		err = unlessInUse(ctx, a.to, func() error { return pruneAndSay(ctx, a.out, a.to, a.keep) })
	}
	if err != nil && ctx.Err() == nil {
		fmt.Fprintf(a.out, "There is no room, and nothing could be deleted: %v\n", err)
	}
}

// completeTimeout is how long the groups may take to note that a record is saved.
const completeTimeout = 10 * time.Second
