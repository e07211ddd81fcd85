package standby

import (
	"context"

	"github.com/flotilla-kv/flotilla/internal/backup"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv/rebuild"
)

// feed presents a replayed cluster in shards that have the hash of a standby. If the primary has another hash, it keeps
// a copy of the replayed cluster for that.
type feed struct {
	replayed *backup.ReplayedCluster
	target   shardmap.Sharding
	// shards is the number of shards that the feed presents.
	shards int
	// resharded is nil if the hashes are equal, and before the first call of changes.
	resharded *rebuild.Resharded
}

func newFeed(m *backup.ReplayedCluster, target shardmap.Sharding) *feed {
	f := &feed{replayed: m, target: target, shards: m.Last.Shards}
	if m.Last.Hash != target.Hash {
		f.shards = target.Shards
	}
	return f
}

// changes is like rebuild.Cluster.Changes. It must succeed once before contents is called. If ctx ends, the next call
// returns the changes.
func (f *feed) changes(ctx context.Context) (rebuild.Changes, error) {
	changes, err := f.replayed.Changes(f.replayed.Last.Shards)
	if err != nil || f.replayed.Last.Hash == f.target.Hash {
		return changes, err
	}
	if f.resharded != nil {
		return f.resharded.Update(ctx, changes)
	}
	resharded, err := f.replayed.Reshard(ctx, f.target)
	if err == nil {
		f.resharded = resharded
	}
	return rebuild.Changes{Time: changes.Time}, err
}

// contents returns the records, for reading only.
func (f *feed) contents() *rebuild.Cluster {
	if f.resharded != nil {
		return f.resharded.Contents()
	}
	return f.replayed.Cluster
}
