package importer

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"time"

	"github.com/flotilla-kv/flotilla/internal/backup"
)

// StdinPath stands for [Files.Stdin] among the paths of an import.
const StdinPath = "-"

// Files is the source of an import from files.
type Files struct {
	// Paths has one entry for each master: an RDB file, an AOF, or the directory or manifest of an AOF. A file may be
	// a pipe, and may be compressed with gzip.
	Paths []string
	Stdin io.Reader
}

var (
	errOtherImport = errors.New("the cluster has the keys of an import from a server: " +
		"finish that import, or use another cluster")
	errOtherRun = errors.New("the cluster has the keys of another run of flotilla import")
)

// FromFiles imports files. It checks them, closes the cluster (makes it read-only), writes the keys, and opens it again. A
// checkpoint in the cluster, the position, tells it what an earlier run has stored. It leaves the cluster untouched if a
// file is damaged or incomplete, or contains unsupported data.
func (im *Import) FromFiles(ctx context.Context, files Files) (counts Counts, err error) {
	// Reading the files may take long, so refuse the wrong cluster first. But continue if an earlier import has closed
	// some of its groups: closeCluster will refuse the cluster too, and it reopens those groups.
	if heldUntil, err := backup.CheckImport(ctx, im.options.Nodes, Name); err != nil && heldUntil == 0 {
		return counts, err
	}
	problems := &problemList{im: im}
	inventory := problems.inspectFiles(ctx, files)
	defer inventory.close()
	if err := problems.err(ctx); err != nil {
		return counts, err
	}
	id, err := inventory.id()
	if err != nil {
		return counts, err
	}
	if err := im.closeCluster(ctx, time.UnixMilli(min(inventory.now.UnixMilli(), inventory.firstExpiry))); err != nil {
		return counts, err
	}
	positions, isStored, err := inventory.checkEarlierImport(ctx, id)
	switch {
	case errors.Is(err, errOtherRun):
		// The other run was complete, and any process that notices this must open the cluster.
		return counts, cmp.Or(im.open(ctx), fmt.Errorf("%w. It is open now, and these files were not imported", err))
	case err != nil:
		return counts, err
	case isStored:
		return Counts{WasAlreadyStored: true}, im.open(ctx)
	}
	if counts, err = im.loadFiles(ctx, inventory, positions, id); err == nil {
		return counts, im.open(ctx)
	}
	if err = im.giveUp(ctx, err); errors.Is(err, errEnded) {
		return counts, errors.New("the cluster is open, with the keys of another run of flotilla import")
	}
	return counts, err
}

// id returns a fingerprint of the files that does not depend on their order. The position stores it in place of a
// replication ID.
func (v *inventory) id() (string, error) {
	size, sum := int64(0), uint32(0)
	err := catchFaults(func() error {
		for _, in := range v.inputs {
			for _, f := range in.files {
				size += int64(len(f.data))
				sum += crc32.ChecksumIEEE(f.data)
			}
		}
		return nil
	})
	return fmt.Sprintf("%s%d %08x", filesPrefix, size, sum), err
}

// checkEarlierImport reads the positions of a closed cluster, and fails if the files must not replace its keys. If an
// earlier run has written all keys of the files, isStored is true.
func (v *inventory) checkEarlierImport(ctx context.Context, id string) (positions []position, isStored bool, err error) {
	positions, err = v.im.positions.readAll(ctx)
	switch {
	case err != nil:
		return nil, false, err
	case positions[0].ID == id:
		return positions, true, nil
	case positions[0].sealed, v.im.target.IsComplete:
		return nil, false, errOtherRun
	case !positions[0].isCopying():
		return nil, false, errOtherImport
	}
	return positions, false, v.checkClock(ctx)
}

// checkClock fails if an earlier import has left the clock so far ahead that keys would expire before the logs are
// applied. A held clock cannot go back.
func (v *inventory) checkClock(ctx context.Context) error {
	heldUntil, err := backup.CheckImport(ctx, v.im.options.Nodes, Name)
	if err == nil && heldUntil > max(1, v.firstExpiry-backup.ClockMargin.Milliseconds()) {
		return errors.New("an unfinished import from another source has left the cluster's clock so late that keys " +
			"of the AOF would expire too early: first run " + abandonCommand)
	}
	return err
}

// loadFiles replaces the keys of the cluster with those of the files, and seals the position.
func (im *Import) loadFiles(ctx context.Context, v *inventory, positions []position, id string) (counts Counts, err error) {
	if positions[0].version != 0 {
		im.note("Starting over: these files replace all keys of an unfinished import")
	}
	var bases []*dump
	logBytes := int64(0)
	for _, in := range v.inputs {
		if in.base != nil {
			bases = append(bases, in.base)
		}
		for _, l := range in.logs {
			logBytes += int64(len(l.data) - l.start)
		}
	}
	if positions, counts, err = im.replace(ctx, positions, bases); err != nil {
		return counts, err
	}
	if logBytes > 0 {
		im.begin(Replaying, logBytes)
		positions[0], err = im.replay(ctx, v.inputs, positions[0])
		if errors.As(err, new(stuckError)) || errors.As(err, new(copyAgainError)) {
			err = fmt.Errorf("%w: %s", err, rdbAdvice)
		}
		counts.Commands = im.commands.Load()
	}
	if err == nil {
		err = v.checkUnchanged()
	}
	if err == nil {
		_, err = im.positions.swap(ctx, positions, []position{{ID: id, sealed: true}})
	}
	return counts, err
}

// checkUnchanged fails if a server has appended to one of the AOFs since it was opened.
func (v *inventory) checkUnchanged() (err error) {
	for _, in := range v.inputs {
		err = errors.Join(err, v.im.unlessAccepted(in.laterWrites()))
	}
	return err
}
