package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/spf13/cobra"

	"github.com/flotilla-kv/flotilla/internal/base/bytesize"
	"github.com/flotilla-kv/flotilla/internal/ops/backup"
	"github.com/flotilla-kv/flotilla/internal/ops/backup/repository"
)

func newBackupCreateCommand(g *globals) *cobra.Command {
	b := &creation{g: g}
	command := &cobra.Command{
		Use:   "create DEST",
		Short: "Back up the whole cluster",
		Long: `Back up the whole cluster as it is at one moment, near the end of the command.
Everything that was acknowledged before the command began is in the backup.

Nodes may fail meanwhile, and shards may move. If a group has no majority, the
command waits for it for two minutes.

With -o json, the standard output has the name of the backup, its time, how many
keys the nodes counted, and its size.`,
		Example: `  flotilla backup create /mnt/backups --keep 30d
  flotilla backup create "s3://backups/flotilla?endpoint=https://s3.example.com&region=eu-1" --key-file backup.key`,
		Args: checkArgs,
		RunE: func(c *cobra.Command, args []string) (err error) {
			b.options.BytesPerSecond, b.keep, err = b.paced.parse()
			if err != nil {
				return err
			}
			b.out, b.notes = c.OutOrStdout(), c.ErrOrStderr()
			b.confirm = func(warning string) error { return confirm(c, warning) }
			return b.run(c.Context(), args[0])
		},
	}
	b.at.addFlags(command)
	b.paced.addFlags(command)
	command.Flags().BoolVar(&b.options.TakeOver, "take-over", false, "take DEST over from the cluster that owns it. That cluster can then no longer store backups there")
	command.Flags().BoolVar(&b.options.AcceptLoss, "accept-loss", false,
		"with --take-over, continue even if this cluster has no keys, is frozen, or was replaced by a standby")
	addYesFlag(command)
	g.addOutputFlag(command)
	return command
}

// creation runs flotilla backup create.
type creation struct {
	g       *globals
	at      backupLocation
	paced   pacing
	keep    time.Duration
	options backup.Options

	confirm func(warning string) error

	out, notes io.Writer
	nodes      backup.Cluster
	to         *repository.Repository
	unlock     func()
}

func (b *creation) run(ctx context.Context, dest string) (err error) {
	b.to, err = b.at.create(ctx, dest)
	if err != nil {
		return err
	}
	defer b.to.Close()
	nodes, err := newClusterNodes(b.g)
	if err != nil {
		return err
	}
	defer nodes.close()
	b.nodes = nodes
	if err := b.check(ctx); err != nil {
		return err
	}
	if err := b.lock(ctx); err != nil {
		return err
	}
	defer func() { b.unlock() }()
	tellRisks(ctx, b.notes, b.to)
	b.options.Sizes = groupSizes(ctx, b.g)
	r, err := b.copy(ctx)
	if repository.IsFull(err) && b.keep > 0 {
		r, err = b.copyAgain(ctx, err)
	}
	if err != nil {
		return err
	}
	if b.g.output == "json" {
		err = writeJSON(b.out, contentsJSON{ID: r.Name, At: backup.TimeText(r.Time().UnixMilli()), Keys: askKeys(ctx, b.g), Bytes: r.Bytes})
		b.out = b.notes
	}
	err = errors.Join(err, announceBackup(ctx, b.out, b.nodes, r))
	if b.keep > 0 {
		err = errors.Join(err, pruneAndSay(ctx, b.out, b.to, b.keep))
	}
	return err
}

// lock excludes other backups. That needs a small file. If not even that has room, it deletes outdated records first,
// unless the place belongs to another cluster.
func (b *creation) lock(ctx context.Context) (err error) {
	b.unlock, err = b.to.Lock(ctx)
	if !repository.IsFull(err) || b.keep == 0 || !backup.Owns(ctx, b.nodes, b.to) {
		return err
	}
	if _, errDelete := deleteOutdated(ctx, b.to, b.keep); errDelete != nil {
		return errors.Join(err, errDelete)
	}
	b.unlock, err = b.to.Lock(ctx)
	return err
}

// copy stores a backup.
func (b *creation) copy(ctx context.Context) (*backup.Record, error) {
	copying := beginStage(b.notes, "copied")
	defer copying.end()
	b.options.Progress = copying.progress
	_, _, before := b.to.Stats()
	r, err := backup.Create(ctx, b.nodes, b.to, b.options)
	if err == nil {
		_, err = saveBackup(ctx, b.to, r, before)
	}
	return r, err
}

// copyAgain deletes what is outdated, because there was no room for the backup, and tries once more.
func (b *creation) copyAgain(ctx context.Context, full error) (*backup.Record, error) {
	_, freed, err := prune(ctx, b.to, b.keep)
	if err != nil || freed == 0 {
		return nil, errors.Join(full, err)
	}
	fmt.Fprintf(b.notes, "there was no room: freed %s of outdated backups, trying again\n", bytesize.Text(freed))
	b.unlock() // the lock lets the backup use again what the first attempt has stored
	b.unlock = func() {}
	if err := b.lock(ctx); err != nil {
		b.unlock = func() {}
		return nil, err
	}
	return b.copy(ctx)
}

// tellRisks warns of rules of a bucket that will damage the backups.
func tellRisks(ctx context.Context, notes io.Writer, at *repository.Repository) {
	for _, risk := range at.Risks(ctx) {
		fmt.Fprintln(notes, "WARNING:", risk)
	}
}

// saveBackup saves a record. before is how much was stored for others, and stored is that with this one.
func saveBackup(ctx context.Context, to *repository.Repository, r *backup.Record, before int64) (stored int64, err error) {
	_, _, stored = to.Stats()
	r.Release, r.Stored = thisVersion().Version, stored-before
	return stored, backup.Save(ctx, to, r)
}

// announceBackup tells the user and the cluster that a backup is saved.
func announceBackup(ctx context.Context, out io.Writer, cluster backup.Cluster, r *backup.Record) error {
	fmt.Fprintf(out, "backup %s: %s of %d groups in %v, of which %s were new\n",
		r.Name, bytesize.Text(r.Bytes), len(r.Groups), r.Ended.Sub(r.Began).Round(100*time.Millisecond), bytesize.Text(r.Stored))
	if err := backup.Complete(ctx, cluster, r); err != nil {
		return fmt.Errorf("backup %s is complete, but flotilla status may show an earlier one: %w", r.Name, err)
	}
	return nil
}

func pruneAndSay(ctx context.Context, out io.Writer, at *repository.Repository, keep time.Duration) error {
	deleted, freed, err := prune(ctx, at, keep)
	if err == nil && deleted > 0 {
		fmt.Fprintf(out, "deleted %d old records, which frees %s\n", deleted, bytesize.Text(freed))
	}
	return err
}
