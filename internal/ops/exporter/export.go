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

// silentAfter is how long an export waits for its last record until it says so.
const silentAfter = 10 * time.Second

// Export copies the cluster that archives to a place into a Redis.
type Export struct {
	From *repository.Repository
	To   remote.Server
	Dir  string // for temporary files, about as large as the data. It must not exist
	// Say tells the user what happens.
	Say func(format string, args ...any)
	// Stage is called when a long step begins: "read" or "written". end is called after it.
	Stage func(what string) (progress backup.Progress, end func())

	cluster string
	mirror  *backup.Mirror // nil: it has to be rebuilt
	first   int64          // the cut at which the first mirror began
	server  *server        // nil: not connected
	copy    *copier        // nil: the server has to be filled anew
	named   map[string]bool
}

// lastingError is an error after which it is useless to try again.
type lastingError struct{ error }

// Unwrap returns the cause.
func (e lastingError) Unwrap() error { return e.error }

func lasting(format string, args ...any) error { return lastingError{fmt.Errorf(format, args...)} }

// Run exports until the cluster is frozen and the server has everything, and returns the number of keys. It waits for
// the place and the server if they fail after it has reached them once.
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
		case errors.As(err, new(lastingError)), backup.IsLasting(err):
			return 0, err
		case err != nil:
			if !waits {
				e.Say("The export waits, and goes on as soon as it can: %v", err)
			}
			if waits, pause = true, retryPause; errors.Is(err, backup.ErrGap) {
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
		_ = e.mirror.Close() // nothing of it is needed any more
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
		if e.copy = nil; last { // a mirror that is settled takes no more entries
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
		if end(); err != nil {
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
		return lasting("cluster %s has taken %s over: empty the Redis server, and export again", owner, e.From)
	}
	return err
}

// confirmFreeze waits for a new record of the archive. It fails unless the cluster has stayed frozen until then.
func (e *Export) confirmFreeze(ctx context.Context, frozen *backup.FreezeWatch) error {
	known, said := int64(0), false // the latest cut that was there at first
	for began := time.Now(); ; {
		latest, err := frozen.Until(ctx)
		if err != nil {
			return fmt.Errorf("it has to start anew: %w", err)
		}
		if known = cmp.Or(known, latest); latest > known {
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

// send sends what has changed in the mirror, or everything. If frozen is not nil, it holds nothing back, and checks
// the result.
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
	before, err := e.From.Ownership(ctx) // This must come before the proof of the freeze; see backup.Thaw.
	if err != nil {
		return err
	}
	if err := e.confirmFreeze(ctx, frozen); err != nil { // The copy may have taken long.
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
	case err != nil: // An export needs only read access.
		e.Say("WARNING: flotilla freeze --undo will not know that the export has finished: %v", err)
	}
	err = e.copy.finish(ctx)
	if err != nil {
		if current, unread := e.From.Ownership(ctx); unread == nil && current.ExportedTo == e.To.Addr {
			_ = e.From.SwapOwnership(ctx, current, before) // If the note stays, an undo needs --accept-loss.
		}
	}
	return err
}

// fill deletes what the export has sent before, and sends all keys. It changes nothing if the server cannot store one
// of them.
func (e *Export) fill(ctx context.Context, now int64) (err error) {
	e.disconnect() // the server may have closed the connection while the archive was read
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
	if end(); err == nil {
		e.Say("%s has cluster %s as of %s. The export goes on until flotilla freeze has run",
			e.To.Addr, e.cluster, backup.TimeText(e.mirror.Last.Time().UnixMilli()))
	}
	return err
}

// leaveOut names a virtual etcd once.
func (e *Export) leaveOut(key []byte) {
	if !e.named[string(key)] {
		e.named[string(key)] = true
		e.Say("WARNING: the virtual etcd %.200q is left out: save it with etcdctl snapshot save", key)
	}
}
