package recopy

import (
	"context"
	"errors"
	"fmt"
	"time"

	"google.golang.org/grpc"

	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/internal/storage/datadir"
	"github.com/flotilla-kv/flotilla/internal/storage/disk"
	"github.com/flotilla-kv/flotilla/internal/storage/filecheck"
	"github.com/flotilla-kv/flotilla/raft/logstore"
	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/shardctrler"
)

// WaitMax is how long Open waits for other nodes, which may be starting too.
const WaitMax = 30 * time.Second

// Options configures Open. All fields are required, and so are States.FS and States.Logger.
type Options struct {
	States statestore.Options
	Log    *logstore.Store
	// Dial returns a connection to another node.
	Dial func(addr string) (grpc.ClientConnInterface, error)
	// OnProblem is called for damage in spite of which the store opens.
	OnProblem func(filecheck.Problem)
}

// Open is like statestore.Open, but also handles a store that is too damaged to open. If other nodes have undamaged (whole)
// replicas of all its groups, it moves the old files aside and opens a new store, which snapshots then fill.
func Open(ctx context.Context, o Options) (*statestore.Store, error) {
	identity, _ := o.Log.Identity()
	states, err := o.openCurrent()
	if errors.Is(err, disk.ErrForeign) {
		states, err = o.openWithNewFormat(identity, err)
	}
	damage, isDamaged := errors.AsType[*statestore.DamagedError](err)
	if !isDamaged {
		return states, err
	}
	isOwn, err := datadir.CheckOwner(o.States.FS, o.States.Dir, identity.RandomID)
	if err != nil {
		return nil, err
	}
	if !isOwn {
		// An empty mount point looks like a state that has lost everything. The copies would fill the wrong disk.
		return nil, fmt.Errorf("%w. It is not copied anew, because %s is not marked as this node's: "+
			"check the mounts, or put the right one back", damage, o.States.Dir)
	}
	if err := o.awaitWholeReplicas(ctx, identity, damage); err != nil {
		return nil, fmt.Errorf("%w. It cannot be copied anew: %v", damage, err)
	}
	oldDir, err := statestore.SetAside(o.States)
	if err != nil {
		return nil, fmt.Errorf("%w. It cannot be set aside: %v", damage, err)
	}
	o.States.Logger.Error("the damaged state is set aside, and other nodes will send full copies", "kept_in", oldDir, "error", damage)
	o.OnProblem(filecheck.Problem{Path: o.States.Dir, Cause: fmt.Sprintf("%v; it is copied anew, and kept in %s meanwhile", damage.Err, oldDir)})
	return statestore.Open(o.States)
}

// openCurrent opens the store, and refuses a state from which the log cannot continue. Damage in the last record of
// the manifest leaves such a state, because it looks like a crash.
func (o Options) openCurrent() (*statestore.Store, error) {
	states, err := statestore.Open(o.States)
	if err != nil {
		return nil, err
	}
	starts, _ := logStarts(o.Log) // A replica whose log cannot be loaded does not start, whatever its state is.
	for _, start := range starts {
		// A replica whose index is unreadable is repaired in any case.
		if applied, err := states.Replica(start.replica).Index(); err == nil && applied < start.index {
			if err := states.Close(); err != nil {
				return nil, err
			}
			return nil, &statestore.DamagedError{Dir: o.States.Dir, Err: fmt.Errorf(
				"group %d has applied entry %d, but its log starts at entry %d: the entries between them are missing",
				start.replica.Group, applied, start.index+1)}
		}
	}
	return states, nil
}

// openWithNewFormat replaces a FORMAT file that makes no sense, if the directory is marked as this node's. Otherwise it
// returns formatErr. The level is known, because the log is always prepared first.
func (o Options) openWithNewFormat(identity logstore.Identity, formatErr error) (*statestore.Store, error) {
	fs, dir := o.States.FS, o.States.Dir
	if isOwn, _ := datadir.CheckOwner(fs, dir, identity.RandomID); !isOwn {
		return nil, formatErr
	}
	if err := disk.RestoreFormat(fs, dir, disk.StateStore, o.Log.ForNode.Level()); err != nil {
		return nil, errors.Join(formatErr, err)
	}
	o.OnProblem(filecheck.Problem{Path: fs.PathJoin(dir, "FORMAT"), Cause: "it was damaged at the start", Repaired: true})
	return o.openCurrent()
}

// awaitWholeReplicas returns nil once other nodes have shown that they can replace the whole state.
func (o Options) awaitWholeReplicas(ctx context.Context, identity logstore.Identity, damage error) error {
	if o.Log.ForNode.Level() < protocol.Level5 {
		return fmt.Errorf("that needs feature level %d", protocol.Level5)
	}
	starts, err := logStarts(o.Log)
	if err != nil {
		return fmt.Errorf("the log is damaged too: %w", err)
	}
	lastMap, err := shardctrler.DecodeMap(identity.LastNodes)
	if err != nil || len(lastMap.Nodes) < 2 {
		return errors.New("this node knows no other node")
	}
	o.States.Logger.Warn("the state is damaged; asking the other nodes for whole replicas", "error", damage)
	ctx, cancel := context.WithTimeout(ctx, WaitMax)
	defer cancel()
	s := replicaSearch{self: identity.Node, shardMap: lastMap, dial: o.Dial, open: starts}
	return s.run(ctx)
}
