package backupjob

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/flotilla-kv/flotilla/internal/backup"
	"github.com/flotilla-kv/flotilla/internal/backup/repository"
	"github.com/flotilla-kv/flotilla/internal/base/bytesize"
	"github.com/flotilla-kv/flotilla/internal/base/version"
	"github.com/flotilla-kv/flotilla/internal/ops/admin"
	"github.com/flotilla-kv/flotilla/internal/ops/report"
)

// StageFunc starts to show the progress of a long step, such as "copied". Calling end stops the display, and may be
// repeated.
type StageFunc func(verb string) (progress backup.Progress, end func())

// Creation runs flotilla backup create.
type Creation struct {
	Cluster    *admin.Client
	Repository *repository.Repository
	// Retention is the retention period. Zero means that nothing is deleted.
	Retention time.Duration
	Options   backup.Options

	// Confirm shows a warning to the operator. If it returns an error, no backup is made.
	Confirm func(warning string) error
	// OnSaved, if not nil, is called as soon as the backup is saved.
	OnSaved func(*backup.Record) error
	Stage   StageFunc
	// Out receives the result, and Stderr receives warnings.
	Out, Stderr io.Writer

	nodes  backup.Cluster
	unlock func()
	// mustKeepAll is true if the cluster reports values that lack a page.
	mustKeepAll bool
	// statusErr says why the status of the cluster is unknown, if it is.
	statusErr error
	// hasMadeRoom is true if outdated backups were deleted before the copy, because the location was full.
	hasMadeRoom bool
}

// Run makes one backup, and then deletes the outdated ones.
func (b *Creation) Run(ctx context.Context) error {
	nodes, err := b.Cluster.ConnectNodes()
	if err != nil {
		return err
	}
	defer nodes.Close()
	b.nodes = nodes
	if err := b.check(ctx); err != nil {
		return err
	}
	if err := b.lock(ctx); err != nil {
		return err
	}
	defer func() { b.unlock() }()
	b.Options.Sizes = groupSizes(ctx, b.Cluster)
	r, err := b.copy(ctx)
	if repository.IsFull(err) && b.mayPrune() {
		r, err = b.pruneAndRetry(ctx, err)
	}
	if err != nil {
		return err
	}
	if b.OnSaved != nil {
		err = b.OnSaved(r)
	}
	if r.Users.Unknown {
		fmt.Fprintln(b.Stderr, "flotilla: warning:", usersUnknownText)
	}
	err = errors.Join(err, announceBackup(ctx, b.Out, b.nodes, r))
	// These failures come after the backup, because having it is still better than having none.
	if rememberErr := rememberLocation(ctx, b.Cluster, b.Repository); rememberErr != nil {
		err = errors.Join(err, fmt.Errorf("backup %s is saved, but %w", r.Name, rememberErr))
	}
	for _, risk := range b.Repository.Risks(ctx) {
		err = errors.Join(err, fmt.Errorf("backup %s is saved, but %s", r.Name, risk))
	}
	if b.Retention > 0 && b.statusErr != nil {
		err = errors.Join(err, fmt.Errorf("backup %s is saved, but %s: %w", r.Name, retentionUncheckedText, b.statusErr))
	}
	if names := r.BrokenKeys(); len(names) > 0 {
		// Keep the earlier backups, because they may have the only whole copies of these values.
		PrintBrokenKeys(b.Stderr, names)
		return errors.Join(err, b.brokenError(r.Name, len(names)))
	}
	if b.mayPrune() {
		if pruneErr := pruneAndPrint(ctx, b.Out, b.Repository, b.Retention); pruneErr != nil {
			err = errors.Join(err, fmt.Errorf("backup %s is saved, but %w", r.Name, pruneErr))
		}
	}
	return err
}

// usersUnknownText is the warning for a record without users.
const usersUnknownText = "the users are not saved, so no restore or take-over can install them: give your user the right +acl|list"

// mayPrune reports whether outdated backups may be deleted.
func (b *Creation) mayPrune() bool { return b.Retention > 0 && !b.mustKeepAll && b.statusErr == nil }

// brokenError describes a saved backup with values that lack a page.
func (b *Creation) brokenError(name string, count int) error {
	earlier := "No earlier backup was deleted"
	if b.hasMadeRoom {
		earlier = "Outdated backups were deleted before that was known, because the location was full"
	}
	return fmt.Errorf("backup %s is saved, but %s in it and in the cluster. %s. "+
		"Delete these keys, and restore them from an earlier backup with --prefix", name, report.BrokenText(count), earlier)
}

// lock keeps other backups out of the location by writing a small file. If there is no space for that file, it first
// deletes outdated records, unless the location belongs to another cluster.
func (b *Creation) lock(ctx context.Context) (err error) {
	b.unlock, err = b.Repository.Lock(ctx)
	if !repository.IsFull(err) || !b.mayPrune() || !backup.IsOwner(ctx, b.nodes, b.Repository) {
		return err
	}
	deleted, errDelete := deleteOutdated(ctx, b.Repository, b.Retention)
	if errDelete != nil {
		return errors.Join(err, errDelete)
	}
	b.hasMadeRoom = b.hasMadeRoom || deleted > 0
	b.unlock, err = b.Repository.Lock(ctx)
	return err
}

// copy stores a backup.
func (b *Creation) copy(ctx context.Context) (*backup.Record, error) {
	progress, end := b.Stage("copied")
	defer end()
	b.Options.Progress = progress
	b.Options.OnWait = func(reason error) { fmt.Fprintf(b.Stderr, "The backup waits: %v\n", reason) }
	_, _, storedBefore := b.Repository.Stats()
	r, err := backup.Create(ctx, b.nodes, b.Repository, b.Options)
	if err == nil {
		_, err = saveBackup(ctx, b.Repository, r, storedBefore)
	}
	return r, err
}

// pruneAndRetry deletes outdated backups after a copy has run out of space, and then copies once more.
func (b *Creation) pruneAndRetry(ctx context.Context, fullErr error) (*backup.Record, error) {
	deleted, freed, err := prune(ctx, b.Repository, b.Retention)
	b.hasMadeRoom = b.hasMadeRoom || deleted > 0
	if err != nil || freed == 0 {
		return nil, errors.Join(fullErr, err)
	}
	fmt.Fprintf(b.Stderr, "there was no room: freed %s of outdated backups, trying again\n", bytesize.Text(freed))
	// Taking the lock anew lets the retry reuse the data that the first attempt stored.
	b.unlock()
	b.unlock = func() {}
	if err := b.lock(ctx); err != nil {
		b.unlock = func() {}
		return nil, err
	}
	return b.copy(ctx)
}

// WarnOfRisks prints a warning for each rule of the bucket that will damage the backups.
func WarnOfRisks(ctx context.Context, stderr io.Writer, repo *repository.Repository) {
	for _, risk := range repo.Risks(ctx) {
		fmt.Fprintln(stderr, "WARNING:", risk)
	}
}

// saveBackup saves a record. storedBefore is the number of bytes that had been stored when the record was begun.
// It returns the number of bytes that are stored now.
func saveBackup(ctx context.Context, repo *repository.Repository, r *backup.Record, storedBefore int64) (stored int64, err error) {
	_, _, stored = repo.Stats()
	r.Release = version.Number
	r.Stored = stored - storedBefore
	return stored, backup.Save(ctx, repo, r)
}

// announceBackup tells the operator and the cluster that a backup is saved.
func announceBackup(ctx context.Context, out io.Writer, cluster backup.Cluster, r *backup.Record) error {
	fmt.Fprintf(out, "backup %s: %s of %d groups in %v, of which %s were new\n",
		r.Name, bytesize.Text(r.Bytes), len(r.Groups), r.Ended.Sub(r.Began).Round(100*time.Millisecond), bytesize.Text(r.Stored))
	if err := backup.ReportSaved(ctx, cluster, r); err != nil {
		return fmt.Errorf("backup %s is complete, but flotilla status may show an earlier one: %w", r.Name, err)
	}
	return nil
}

func pruneAndPrint(ctx context.Context, out io.Writer, repo *repository.Repository, retention time.Duration) error {
	deleted, freed, err := prune(ctx, repo, retention)
	if err == nil && deleted > 0 {
		fmt.Fprintf(out, "deleted %d old records, which frees %s\n", deleted, bytesize.Text(freed))
	}
	return err
}
