package importer

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/backup"
	"github.com/flotilla-kv/flotilla/internal/redis/remote"
)

// An import copies a Redis data set into the cluster, and goes through these states in order:
//
//  1. Closed: the cluster is read-only for clients, and its clock is held back, which delays the expiry of keys. The import
//     writes the data, and keeps a checkpoint for each Redis master, called a position, in a key of the cluster.
//  2. Sealed: the first position says that the cluster has all writes.
//  3. Complete: the Raft groups have recorded that too, so the import can no longer be abandoned (its keys deleted).
//  4. Open: clients may write again. The import has finished.

// Name is the name under which an import closes the cluster. It does not depend on the source, whose address may
// change.
const Name = "import"

// abandonCommand deletes what an import has written, and opens the cluster.
const abandonCommand = "flotilla backup abandon " + Name

// These sentences end the errors of an import that leaves the cluster closed.
const (
	startOverAdvice = "The cluster stays read-only: to start over, first run " + abandonCommand
	retryAdvice     = "The cluster stays read-only: run the command again. If the source still has its data, " +
		"you can also give up with " + abandonCommand
)

// cleanUpTimeout limits the cleanup after a failure.
const cleanUpTimeout = time.Minute

// Options are what an import needs.
type Options struct {
	Nodes backup.Cluster
	// Client must connect to the same cluster, and be created with backup.ImportRand(Name).
	Client *client.Client
	// TempDir is the directory for temporary files. "" means the system default.
	TempDir string
	// Log receives messages for the operator. It may be called concurrently.
	Log func(text string)
	// AcceptLoss turns the refusals that protect against a loss of data into warnings.
	AcceptLoss bool
	Rewrite    Rewrite
}

// Import is one run of an import. Call one of FromFiles, FromServer, Finish, CheckFiles and CheckLive, once.
type Import struct {
	options   Options
	positions positionStore
	// target is nil until the cluster is closed.
	target *backup.Target
	// source is the server that was given to FromServer.
	source remote.Server
	// losses has the texts that warnOfLoss has printed.
	losses []string
	// hasUnsavedRefusal is true if Finish has left the configuration of a master unchanged.
	hasUnsavedRefusal bool

	// done, total and commands are the counters that Status reports.
	done, total atomic.Int64
	commands    atomic.Int64

	// mu guards the fields below.
	mu      sync.Mutex
	stage   Stage
	streams []*stream
}

// New returns an import that has not begun.
func New(o Options) *Import {
	return &Import{options: o, positions: positionStore{client: o.Client, runID: rand.Text()}}
}

// Stage is a phase of an import.
type Stage int

// An import receives, checks and writes a copy. It then follows the replication stream, or replays the commands of
// AOFs. It returns to Receiving if it needs a new copy.
const (
	Starting Stage = iota
	Receiving
	Checking
	Writing
	Following
	Replaying
)

// Status is the progress of an import.
type Status struct {
	Stage Stage
	// Done and Total count the bytes of the current stage. Total is 0 if it is unknown.
	Done, Total int64

	// Commands counts the applied commands.
	Commands int64
	// Lag is how far the cluster is behind the source.
	Lag time.Duration
	// Backlog is how long the source's backlog lasts at the current rate. It is 0 if that is unknown or at least an
	// hour.
	Backlog time.Duration
}

// Status returns the current progress. It is safe to call while the import runs.
func (im *Import) Status() Status {
	im.mu.Lock()
	defer im.mu.Unlock()
	s := Status{Stage: im.stage, Done: im.done.Load(), Total: im.total.Load(), Commands: im.commands.Load()}
	for _, stream := range im.streams {
		r := stream.lagMeter.read(time.Now())
		s.Lag = max(s.Lag, r.lag)
		isSmaller := r.backlog != 0 && r.backlog < s.Backlog
		if s.Backlog == 0 || isSmaller {
			s.Backlog = r.backlog
		}
	}
	return s
}

func (im *Import) begin(stage Stage, total int64) {
	im.mu.Lock()
	defer im.mu.Unlock()
	im.stage = stage
	im.done.Store(0)
	im.total.Store(total)
}

func (im *Import) note(format string, args ...any) { im.options.Log(fmt.Sprintf(format, args...)) }

// unlessAccepted turns a possible loss of data into an error that says how to override the refusal. With
// Options.AcceptLoss it only warns, and returns nil. It returns nil if loss is nil.
func (im *Import) unlessAccepted(loss error) error {
	switch {
	case loss == nil:
	case im.options.AcceptLoss:
		im.warnOfLoss(loss)
	default:
		return fmt.Errorf("%w. To go ahead anyway, add --accept-loss", loss)
	}
	return nil
}

func (im *Import) warnOfLoss(loss error) {
	if !slices.Contains(im.losses, loss.Error()) {
		im.losses = append(im.losses, loss.Error())
		im.note("WARNING: %v", loss)
	}
}

// MayLackWrites reports whether Finish has warned that the cluster may lack something that was written to the source.
func (im *Import) MayLackWrites() bool { return len(im.losses) > 0 }

// closeCluster closes the cluster, unless it is already closed. The argument now is the source's time. The clock of an
// already closed cluster is not advanced, because its keys may be outdated and must not expire.
func (im *Import) closeCluster(ctx context.Context, now time.Time) (err error) {
	im.target, err = backup.FindImport(ctx, im.options.Nodes, Name)
	if im.target == nil && err == nil && im.hasPosition(ctx) {
		// Look again, because another importer may just have started.
		im.target, err = backup.FindImport(ctx, im.options.Nodes, Name)
		if err == nil && im.target == nil {
			return fmt.Errorf("the cluster has keys that an earlier import has left, such as %s: first run %s",
				firstKey, abandonCommand)
		}
	}
	if im.target == nil && err == nil {
		im.target, err = backup.CloseForImport(ctx, im.options.Nodes, Name, now.Add(-backup.ClockMargin).UnixMilli())
	}
	return err
}

// hasPosition reports whether the first position key exists. It uses a short timeout, because a cluster that is closed
// for another reason refuses reads.
func (im *Import) hasPosition(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, 3*time.Second)
	defer cancel()
	_, err := im.options.Client.Get(ctx, firstKey)
	return err == nil
}

// open completes a sealed import and opens the cluster. It is safe to repeat, and to call from several processes at
// once. It returns backup.ErrAbandoned if keys were deleted before the groups were marked as complete.
func (im *Import) open(ctx context.Context) error {
	err := im.target.CompleteImport(ctx, func() (bool, error) {
		p, err := im.positions.read(ctx, 0)
		return p.sealed, err
	})
	if errors.Is(err, backup.ErrAbandoned) {
		return err
	}
	if err == nil {
		err = im.openComplete(ctx)
	}
	if err != nil {
		return fmt.Errorf("the cluster has all keys, but is not open yet; run the command again: %w", err)
	}
	return nil
}

// filePositionTTL is the time to live of a file import's position key, in case the importer dies before deleting it.
const filePositionTTL = time.Minute

// openComplete opens the groups of a complete import, and deletes its positions.
//
// A file import keeps its position until all groups are open, because nothing else tells a later run which files were
// imported. The key cannot expire earlier, because its group's clock is held, and that group opens last.
func (im *Import) openComplete(ctx context.Context) error {
	p, err := im.positions.read(ctx, 0)
	switch {
	case err != nil:
	case p.isFromFiles():
		expiresAt := time.Now().Add(filePositionTTL).UnixMilli()
		err = im.positions.runOnFirst(ctx, p, "PEXPIREAT", strconv.FormatInt(expiresAt, 10))
	default:
		err = im.positions.deleteAll(ctx)
	}
	if err == nil {
		err = im.target.OpenImport(ctx)
	}
	if err == nil && p.isFromFiles() {
		if current, _ := im.positions.read(ctx, 0); current.RunID == p.RunID {
			_ = im.positions.runOnFirst(ctx, current, "DEL") // If this fails, the key expires.
		}
	}
	return err
}

// These errors tell giveUp and its callers how an import has ended.
var (
	errOtherImporter = errors.New("another flotilla import has taken over, or the import is being abandoned")
	errEnded         = errors.New("another command has finished the import")
	errDamaged       = errors.New("what the source has sent is damaged")
)

// stuckError is a failure that would happen again if the import was continued.
type stuckError struct{ error }

func stuckErrorf(format string, args ...any) error { return stuckError{fmt.Errorf(format, args...)} }

// giveUp handles a failure after the cluster was closed, and returns the error for the operator. If the import is already
// sealed or complete, giveUp opens the cluster and returns errEnded. If this process leaves a partial or damaged copy,
// giveUp deletes the keys and reopens the cluster, unless the source may have lost them. Otherwise the cluster stays
// read-only.
func (im *Import) giveUp(ctx context.Context, cause error) error {
	if ctx.Err() != nil {
		return errors.New("interrupted. " + retryAdvice)
	}
	ctx, cancel := context.WithTimeout(ctx, cleanUpTimeout)
	defer cancel()
	// Read the positions first, because they are deleted only after the groups are marked as complete.
	positions, readErr := im.positions.readAll(ctx)
	target, err := backup.FindImport(ctx, im.options.Nodes, Name)
	switch {
	case err != nil || readErr != nil:
		return fmt.Errorf("%w. %s", cause, retryAdvice)
	case target == nil:
		return im.howEnded(ctx, positions[0])
	case target.IsComplete || positions[0].sealed:
		if err := im.open(ctx); err != nil {
			return err
		}
		return errEnded
	case errors.Is(cause, errOtherImporter), positions[0].RunID != im.positions.runID && positions[0].RunID != "":
		return errOtherImporter
	}
	if keepErr := im.adviseToKeep(ctx, cause, positions); keepErr != nil {
		return keepErr
	}
	switch {
	case positions[0].RunID == im.positions.runID && (positions[0].isCopying() || errors.Is(cause, errDamaged)):
		if backup.Abandon(ctx, Name, im.options.Nodes) == nil {
			return fmt.Errorf("%w. The cluster is open, and has no keys", cause)
		}
	case errors.As(cause, new(stuckError)):
		if positions[0].RunID == im.positions.runID {
			im.markEnded(ctx, positions, false /* onlyCopy */)
		}
		return fmt.Errorf("%w. %s", cause, startOverAdvice)
	}
	return fmt.Errorf("%w. %s", cause, retryAdvice)
}

// howEnded is called when the cluster turns out to be open already. It returns errEnded if another command has finished
// the import, and backup.ErrAbandoned if one has abandoned it.
func (im *Import) howEnded(ctx context.Context, first position) error {
	if first.RunID == im.positions.runID && first.isCopying() {
		// This process wrote the position after the import had ended.
		if err := im.positions.deleteAll(ctx); err != nil {
			return err
		}
	}
	switch state, err := im.target.ImportState(ctx); {
	case err != nil:
		return err
	case state == backup.ImportComplete:
		return errEnded
	}
	return backup.ErrAbandoned
}
