package exporter

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/flotilla-kv/flotilla/internal/backup"
	"github.com/flotilla-kv/flotilla/internal/backup/repository"
	"github.com/flotilla-kv/flotilla/internal/base/tick"
	"github.com/flotilla-kv/flotilla/internal/redis/remote"
)

// retryPause is the time until an export tries again after it has failed.
const retryPause = time.Second

// waitNoticeAfter is how long an export waits for the record that confirms the freeze before it tells the user.
const waitNoticeAfter = 10 * time.Second

// Export copies a cluster from its archive (continuous backup) into a Redis server. It applies each record, an increment
// of the archive, to a local copy of the data, the replayed cluster, and sends the changed keys. It ends once the operator
// has frozen the cluster (closed it to clients), and the server has all keys.
type Export struct {
	Repository *repository.Repository
	Redis      remote.Server
	// TempDir needs about as much space as the data. "" means the system's temporary directory.
	TempDir string
	// AcceptLoss leaves virtual etcds out, and allows a location at which the export cannot record its end.
	AcceptLoss bool
	// Logf tells the user what happens.
	Logf func(format string, args ...any)
	// BeginStage is called when a long step begins. Its argument is "read" for reading the archive, and "written" for
	// writing to the server. The returned function end is called after the step.
	BeginStage func(what string) (progress backup.Progress, end func())

	clusterID string
	// replayed is nil if it must be rebuilt.
	replayed *backup.ReplayedCluster
	losses   backup.LossWatch
	// firstCut is the cut (the point in time) of the archive's latest record when the first replayed cluster was
	// opened.
	firstCut int64
	// server is nil while there is no connection.
	server *server
	// copier is nil if the server must be filled from scratch.
	copier      *copier
	warnedEtcds map[string]bool
}

// permanentError marks an error that retrying cannot fix.
type permanentError struct{ error }

// Unwrap returns the cause.
func (e permanentError) Unwrap() error { return e.error }

func permanentErrorf(format string, args ...any) error {
	return permanentError{fmt.Errorf(format, args...)}
}

// Run exports until the cluster is frozen and the server has all keys, and returns their number. It fails if it cannot
// reach the repository or the server at the start. Later, it retries after temporary failures of either.
func (e *Export) Run(ctx context.Context) (keys int64, err error) {
	if e.clusterID, err = e.Repository.Owner(ctx); err != nil {
		return 0, err
	}
	if e.clusterID == "" {
		return 0, fmt.Errorf("no cluster archives to %s: run flotilla backup archive first", e.Repository)
	}
	if err := e.checkMayRecordEnd(ctx); err != nil {
		return 0, err
	}
	if e.server, err = connect(ctx, e.Redis, e.clusterID); err != nil {
		return 0, err
	}
	e.warnedEtcds = make(map[string]bool)
	e.Logf("Users, scripts and the receipts of ONCE are left out")
	if e.server.mayEvict {
		e.Logf("WARNING: %s evicts keys when it reaches its maxmemory. The export fails if that happens", e.Redis.Addr)
	}
	defer e.dropReplayed()
	defer e.disconnect()
	for isWaiting := false; ; {
		done, err := e.turn(ctx)
		pause := backup.PollInterval
		switch {
		case done:
			return e.copier.keyCount, nil
		case ctx.Err() != nil:
			return 0, ctx.Err()
		case errors.As(err, new(permanentError)), backup.IsPermanent(err):
			return 0, err
		case err != nil:
			if !isWaiting {
				e.Logf("The export waits, and goes on as soon as it can: %v", err)
			}
			isWaiting = true
			pause = retryPause
			if errors.Is(err, backup.ErrGap) {
				e.dropReplayed()
			}
		case isWaiting:
			isWaiting = false
			e.Logf("The export goes on")
		case e.replayed.IsBehind():
			pause = 0
		}
		if err := tick.Sleep(ctx, pause); err != nil {
			return 0, err
		}
	}
}

func (e *Export) dropReplayed() {
	if e.replayed != nil {
		_ = e.replayed.Close()
	}
	e.replayed, e.copier = nil, nil
}

func (e *Export) disconnect() {
	if e.server != nil {
		e.server.Close()
	}
	e.server = nil
}

// turn brings the server up to date once.
func (e *Export) turn(ctx context.Context) (done bool, err error) {
	hasNewRecords, err := e.catchUp(ctx)
	if err != nil {
		return false, err
	}
	if !hasNewRecords && e.copier != nil {
		return false, nil
	}
	// Only records from after the start of the export count. An older one may show a freeze that was undone after
	// archiving had stopped.
	var freezeWatch *backup.FreezeWatch
	if e.replayed.Last.Cut > e.firstCut && !e.replayed.IsBehind() {
		freezeWatch, err = e.replayed.WatchFreeze(ctx)
	}
	isFinalPass := freezeWatch != nil
	if isFinalPass {
		err = e.replayed.Settle(e.replayed.Last.Shards)
	}
	if err == nil {
		err = e.send(ctx, freezeWatch)
	}
	if err != nil {
		e.disconnect()
		e.copier = nil
		if isFinalPass {
			// The replayed cluster has resolved its unfinished transactions, and so accepts no more entries.
			e.dropReplayed()
		}
	}
	return isFinalPass && err == nil, err
}

// catchUp applies new records to the replayed cluster, and reports whether there were any.
func (e *Export) catchUp(ctx context.Context) (hasNewRecords bool, err error) {
	if e.replayed == nil {
		progress, end := e.BeginStage("read")
		e.replayed, err = backup.OpenReplayedCluster(ctx, e.Repository, e.clusterID, e.TempDir, progress)
		end()
		if err != nil {
			return false, err
		}
		e.losses.Check(e.replayed, e.Logf)
		if e.firstCut == 0 {
			e.firstCut = e.replayed.Last.Cut
		}
	}
	if err := e.checkOwner(ctx); err != nil {
		return false, err
	}
	return e.replayed.CatchUp(ctx, false /* listAll */)
}

func (e *Export) checkOwner(ctx context.Context) error {
	owner, err := e.Repository.Owner(ctx)
	if err == nil && owner != e.clusterID {
		return permanentErrorf("cluster %s has taken %s over: empty the Redis server, and export again", owner, e.Repository)
	}
	return err
}

// confirmFreeze waits for a new record of the archive. It fails unless the cluster has stayed frozen until then.
func (e *Export) confirmFreeze(ctx context.Context, freezeWatch *backup.FreezeWatch) error {
	// firstCut is the latest cut that the first poll has found. It is 0 until then.
	firstCut := int64(0)
	hasWarned := false
	for began := time.Now(); ; {
		latest, err := freezeWatch.FrozenUntil(ctx)
		if err != nil {
			return fmt.Errorf("it has to start over: %w", err)
		}
		firstCut = cmp.Or(firstCut, latest)
		if latest > firstCut {
			return nil
		}
		if !hasWarned && time.Since(began) > waitNoticeAfter {
			hasWarned = true
			e.Logf("The export waits until the archive shows that the cluster is still frozen")
		}
		if err := e.checkOwner(ctx); err != nil {
			return err
		}
		if err := tick.Sleep(ctx, backup.PollInterval); err != nil {
			return err
		}
	}
}

// send sends the replayed cluster's changes, or all keys if necessary. If freezeWatch is not nil, this is the final
// pass: send includes the deferred large keys, checks the result, and finishes the export.
func (e *Export) send(ctx context.Context, freezeWatch *backup.FreezeWatch) (err error) {
	isFinalPass := freezeWatch != nil
	changes, err := e.replayed.Changes(e.replayed.Last.Shards)
	if err != nil {
		return fmt.Errorf("%w: %w", backup.ErrGap, err)
	}
	if e.copier == nil || len(changes.Whole) > 0 {
		err = e.fill(ctx, changes.Time)
	} else {
		err = e.copier.sendChanges(ctx, changes, isFinalPass)
	}
	if err != nil || !isFinalPass {
		return err
	}
	if err := e.copier.compare(ctx); err != nil {
		return err
	}
	return e.finish(ctx, freezeWatch)
}

// finish ends the export if the cluster is still frozen. It first records in the repository that the cluster has been
// exported, so that the freeze can no longer be undone by mistake.
func (e *Export) finish(ctx context.Context, freezeWatch *backup.FreezeWatch) error {
	// Read the ownership before verifying the freeze; see standby.Thaw.
	oldOwnership, err := e.Repository.Ownership(ctx)
	if err != nil {
		return err
	}
	// Verify the freeze again, because the copy may have taken a long time.
	if err := e.confirmFreeze(ctx, freezeWatch); err != nil {
		return err
	}
	if oldOwnership.ID != e.clusterID {
		return cmp.Or(e.checkOwner(ctx), backup.ErrThawed)
	}
	newOwnership := oldOwnership
	newOwnership.ExportedTo = e.Redis.Addr
	switch err := e.Repository.SwapOwnership(ctx, oldOwnership, newOwnership); {
	case errors.Is(err, repository.ErrInUse):
		return fmt.Errorf("it has to start over: %w", backup.ErrThawed)
	case err != nil && !e.AcceptLoss:
		return err
	case err != nil:
		e.Logf("WARNING: flotilla freeze --undo will not know that the export has finished: %v", err)
	}
	err = e.copier.finish(ctx)
	if err != nil {
		if current, readErr := e.Repository.Ownership(ctx); readErr == nil && current.ExportedTo == e.Redis.Addr {
			// If this fails, undoing the freeze needs --accept-loss.
			_ = e.Repository.SwapOwnership(ctx, current, oldOwnership)
		}
	}
	return err
}

// fill deletes what the export has sent before, and sends all keys. It changes nothing if the server cannot store one
// of them.
func (e *Export) fill(ctx context.Context, now int64) (err error) {
	// Reconnect, because the server may have closed the connection while the archive was being read.
	e.disconnect()
	if e.server, err = connect(ctx, e.Redis, e.clusterID); err != nil {
		return err
	}
	e.copier = newCopier(e.replayed, e.server, now, e.skipEtcd)
	if err := e.copier.checkAllKeys(ctx); err != nil {
		return err
	}
	if err := e.server.reset(ctx); err != nil {
		return err
	}
	progress, end := e.BeginStage("written")
	err = e.copier.sendAll(ctx, progress)
	end()
	if err == nil {
		e.Logf("%s has cluster %s as of %s. The export goes on until flotilla freeze has run",
			e.Redis.Addr, e.clusterID, backup.TimeText(e.replayed.Last.Time().UnixMilli()))
	}
	return err
}

// skipEtcd refuses a virtual etcd, because no Redis can store it. With AcceptLoss it warns instead, once for each etcd.
func (e *Export) skipEtcd(key []byte) error {
	if !e.AcceptLoss {
		return permanentErrorf("the key %.200q is a virtual etcd: save it with etcdctl snapshot save, and add --accept-loss to leave it out", key)
	}
	if !e.warnedEtcds[string(key)] {
		e.warnedEtcds[string(key)] = true
		e.Logf("WARNING: the virtual etcd %.200q is left out: save it with etcdctl snapshot save", key)
	}
	return nil
}

// checkMayRecordEnd rewrites the location's ownership unchanged, so that a lack of write access shows before the freeze.
func (e *Export) checkMayRecordEnd(ctx context.Context) error {
	if e.AcceptLoss {
		return nil
	}
	current, err := e.Repository.Ownership(ctx)
	if err != nil {
		return err
	}
	if err := e.Repository.SwapOwnership(ctx, current, current); err != nil && !errors.Is(err, repository.ErrInUse) {
		return fmt.Errorf("the export cannot record its end at the location, so flotilla freeze --undo could let both sides "+
			"take writes: %w. Give it write access, or add --accept-loss", err)
	}
	return nil
}
