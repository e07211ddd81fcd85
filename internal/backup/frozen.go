package backup

import (
	"context"
	"errors"
	"io"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardkv/rebuild"
)

// ErrThawed means that the cluster may have accepted writes since it was found frozen.
var ErrThawed = errors.New("the freeze was undone, or the archive has a gap")

// FreezeWatch lets an export verify that a cluster has stayed frozen (closed to clients) since the last archive record that
// a ReplayedCluster has applied. Record.Frozen is not enough for that, because a freeze may be undone and set again between
// two records. So it reads the archived logs. A cut is the point in time that a record represents.
type FreezeWatch struct {
	replayed *ReplayedCluster
	// lastReadIndex maps each group to the index of the last entry that was read.
	lastReadIndex map[uint64]uint64
}

// WatchFreeze returns nil unless the cluster is known to be frozen at the replayed cluster's cut.
func (m *ReplayedCluster) WatchFreeze(ctx context.Context) (*FreezeWatch, error) {
	w := &FreezeWatch{replayed: m, lastReadIndex: make(map[uint64]uint64)}
	for _, g := range m.Last.Groups {
		w.lastReadIndex[g.ID] = g.After
	}
	switch err := w.check(ctx, m.Last); {
	case errors.Is(err, ErrThawed):
		return nil, nil
	case err != nil:
		return nil, err
	}
	return w, nil
}

// FrozenUntil returns the latest cut up to which the archive shows the freeze, or ErrThawed. It applies no records, so it
// also works on a settled replayed cluster.
func (w *FreezeWatch) FrozenUntil(ctx context.Context) (cut int64, err error) {
	if err := w.replayed.poll(ctx, false /* listAll */); err != nil {
		return 0, err
	}
	cut = w.replayed.Last.Cut
	for _, r := range w.replayed.pending {
		if r.Archived {
			if err := w.check(ctx, r); err != nil {
				return 0, err
			}
			cut = r.Cut
		}
	}
	return cut, nil
}

// check verifies that a record is frozen, continues the logs where the last check ended, and has no entry that undoes
// a freeze. Otherwise it returns ErrThawed.
func (w *FreezeWatch) check(ctx context.Context, r *Record) error {
	if !r.Frozen {
		return ErrThawed
	}
	for _, g := range r.Groups {
		lastIndex := w.lastReadIndex[g.ID]
		if g.After > lastIndex {
			return ErrThawed
		}
		if g.Last > lastIndex {
			source := w.replayed.storedEntries(ctx, &g, io.Discard)
			err := source(func(entries []raft.Entry) error {
				for _, e := range entries {
					if uint64(e.Index) > lastIndex && rebuild.Thaws(e) {
						return ErrThawed
					}
				}
				return nil
			})
			if err != nil {
				return err
			}
		}
		w.lastReadIndex[g.ID] = max(lastIndex, g.Last)
	}
	return nil
}
