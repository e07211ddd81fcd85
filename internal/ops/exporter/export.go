package exporter

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/tick"
	"github.com/flotilla-kv/flotilla/internal/ops/backup"
	"github.com/flotilla-kv/flotilla/internal/ops/backup/repository"
	"github.com/flotilla-kv/flotilla/internal/redis/remote"
)

// retryPause is the time until an export tries again after it has failed.
const retryPause = time.Second

// silentAfter is how long an export waits for its last record before it tells the user.
const silentAfter = 10 * time.Second

// Export copies a cluster from its archive into a Redis server.
type Export struct {
	From *repository.Repository
	To   remote.Server
	// Dir is a directory for temporary files, about as large as the data. It must not exist yet.
	Dir string
	// Say tells the user what happens.
	Say func(format string, args ...any)
	// Stage is called when a long step begins: "read" or "written". end is called after it.
	Stage func(what string) (progress backup.Progress, end func())

	cluster string
	// mirror is nil if it must be rebuilt.
	mirror *backup.Mirror
	// first is the cut at which the first mirror started.
	first int64
	// server is nil while there is no connection.
	server *server
	// copy is nil if the server must be filled from scratch.
	copy  *copier
	named map[string]bool
}

// permanentError marks an error that retrying cannot fix.
type permanentError struct{ error }

// Unwrap returns the cause.
func (e permanentError) Unwrap() error { return e.error }

func permanent(format string, args ...any) error { return permanentError{fmt.Errorf(format, args...)} }

// Run exports until the cluster is frozen and the server has all keys, and returns their number. Once it has reached
// the location and the server, it waits out their failures.
func (e *Export) Run(ctx context.Context) (keys int64, err error) {
	if e.cluster, err = e.From.Owner(ctx); err != nil {
		return 0, err
	}
	if e.cluster == "" {
		return 0, fmt.Errorf("no cluster archives to %s: run flotilla backup archive first", e.From)
	}
	if e.server, err = connect(ctx, e.To, e.cluster); err != nil {
		return 0, err
	}
	e.named = make(map[string]bool)
	e.Say("Users, scripts and the receipts of ONCE are left out")
	if e.server.mayEvict {
		e.Say("WARNING: %s evicts keys when it reaches its maxmemory. The export fails if that happens", e.To.Addr)
	}
	defer e.dropMirror()
	defer e.disconnect()
	for waits := false; ; {
		done, err := e.turn(ctx)
		pause := backup.LookEvery
		switch {
		case done:
			return e.copy.keys, nil
		case ctx.Err() != nil:
			return 0, ctx.Err()
		case errors.As(err, new(permanentError)), backup.IsLasting(err):
			return 0, err
		case err != nil:
			if !waits {
				e.Say("The export waits, and goes on as soon as it can: %v", err)
			}
			waits = true
			pause = retryPause
			if errors.Is(err, backup.ErrGap) {
				e.dropMirror()
			}
		case waits:
			waits = false
			e.Say("The export goes on")
		case e.mirror.IsBehind():
			pause = 0
		}
		if err := tick.Sleep(ctx, pause); err != nil {
			return 0, err
		}
	}
}

func (e *Export) dropMirror() {
	if e.mirror != nil {
		_ = e.mirror.Close()
	}
	e.mirror, e.copy = nil, nil
}

func (e *Export) disconnect() {
	if e.server != nil {
		e.server.Close()
	}
	e.server = nil
}

// turn brings the server up to date once.
func (e *Export) turn(ctx context.Context) (done bool, err error) {
	moved, err := e.catchUp(ctx)
	if err != nil || !moved && e.copy != nil {
		return false, err
	}
	// A frozen record from before the start proves nothing: the archive may have stopped before the freeze was undone.
	var frozen *backup.FreezeWatch
	if e.mirror.Last.Cut > e.first && !e.mirror.IsBehind() {
		frozen, err = e.mirror.WatchFreeze(ctx)
	}
	last := frozen != nil
	if last {
		err = e.mirror.Settle(e.mirror.Last.Shards)
	}
	if err == nil {
		err = e.send(ctx, frozen)
	}
	if err != nil {
		e.disconnect()
		e.copy = nil
		if last {
			// A settled mirror accepts no more entries.
			e.dropMirror()
		}
	}
	return last && err == nil, err
}

// catchUp applies new records to the mirror, and reports whether there were any.
func (e *Export) catchUp(ctx context.Context) (moved bool, err error) {
	if e.mirror == nil {
		progress, end := e.Stage("read")
		e.mirror, err = backup.OpenMirror(ctx, e.From, e.cluster, e.Dir, progress)
		end()
		if err != nil {
			return false, err
		}
		if e.first == 0 {
			e.first = e.mirror.Last.Cut
		}
	}
	if err := e.checkOwner(ctx); err != nil {
		return false, err
	}
	return e.mirror.CatchUp(ctx, false)
}

func (e *Export) checkOwner(ctx context.Context) error {
	owner, err := e.From.Owner(ctx)
	if err == nil && owner != e.cluster {
		return permanent("cluster %s has taken %s over: empty the Redis server, and export again", owner, e.From)
	}
	return err
}

// confirmFreeze waits for a new record of the archive. It fails unless the cluster has stayed frozen until then.
func (e *Export) confirmFreeze(ctx context.Context, frozen *backup.FreezeWatch) error {
	// known becomes the latest cut at the first poll.
	known := int64(0)
	said := false
	for began := time.Now(); ; {
		latest, err := frozen.Until(ctx)
		if err != nil {
			return fmt.Errorf("it has to start anew: %w", err)
		}
		known = cmp.Or(known, latest)
		if latest > known {
			return nil
		}
		if !said && time.Since(began) > silentAfter {
			said = true
			e.Say("The export waits until the archive shows that the cluster is still frozen")
		}
		if err := e.checkOwner(ctx); err != nil {
			return err
		}
		if err := tick.Sleep(ctx, backup.LookEvery); err != nil {
			return err
		}
	}
}

// send sends the mirror's changes, or all keys if necessary. If frozen is not nil, this is the final pass: send
// includes the deferred large keys, checks the result, and finishes the export.
func (e *Export) send(ctx context.Context, frozen *backup.FreezeWatch) (err error) {
	last := frozen != nil
	changes, err := e.mirror.Changes(e.mirror.Last.Shards)
	if err != nil {
		return fmt.Errorf("%w: %w", backup.ErrGap, err)
	}
	if e.copy == nil || len(changes.Whole) > 0 {
		err = e.fill(ctx, changes.Time)
	} else {
		err = e.copy.sendChanges(ctx, changes, last)
	}
	if err != nil || !last {
		return err
	}
	if err := e.copy.compare(ctx); err != nil {
		return err
	}
	return e.finish(ctx, frozen)
}

// finish ends the export if the cluster is still frozen. It first notes that at the location, so that the freeze can no
// longer be undone by mistake.
func (e *Export) finish(ctx context.Context, frozen *backup.FreezeWatch) error {
	// Read the ownership before verifying the freeze; see backup.Thaw.
	before, err := e.From.Ownership(ctx)
	if err != nil {
		return err
	}
	// Verify the freeze again, because the copy may have taken a long time.
	if err := e.confirmFreeze(ctx, frozen); err != nil {
		return err
	}
	if before.ID != e.cluster {
		return cmp.Or(e.checkOwner(ctx), backup.ErrThawed)
	}
	noted := before
	noted.ExportedTo = e.To.Addr
	switch err := e.From.SwapOwnership(ctx, before, noted); {
	case errors.Is(err, repository.ErrInUse):
		return fmt.Errorf("it has to start anew: %w", backup.ErrThawed)
	case err != nil:
		// Only warn, because an export does not require write access.
		e.Say("WARNING: flotilla freeze --undo will not know that the export has finished: %v", err)
	}
	err = e.copy.finish(ctx)
	if err != nil {
		if current, unread := e.From.Ownership(ctx); unread == nil && current.ExportedTo == e.To.Addr {
			// If this fails, undoing the freeze needs --accept-loss.
			_ = e.From.SwapOwnership(ctx, current, before)
		}
	}
	return err
}

// fill deletes what the export has sent before, and sends all keys. It changes nothing if the server cannot store one
// of them.
func (e *Export) fill(ctx context.Context, now int64) (err error) {
	// Reconnect, because the server may have closed the connection while the archive was being read.
	e.disconnect()
	if e.server, err = connect(ctx, e.To, e.cluster); err != nil {
		return err
	}
	e.copy = newCopier(e.mirror, e.server, now, e.leaveOut)
	if err := e.copy.survey(ctx); err != nil {
		return err
	}
	if err := e.server.reset(ctx); err != nil {
		return err
	}
	progress, end := e.Stage("written")
	err = e.copy.sendAll(ctx, progress)
	end()
	if err == nil {
		e.Say("%s has cluster %s as of %s. The export goes on until flotilla freeze has run",
			e.To.Addr, e.cluster, backup.TimeText(e.mirror.Last.Time().UnixMilli()))
	}
	return err
}

// leaveOut warns that a virtual etcd is skipped, once for each etcd.
func (e *Export) leaveOut(key []byte) {
	if !e.named[string(key)] {
		e.named[string(key)] = true
		e.Say("WARNING: the virtual etcd %.200q is left out: save it with etcdctl snapshot save", key)
	}
}
