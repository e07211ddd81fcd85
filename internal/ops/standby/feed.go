package standby

import (
	"context"

	"github.com/flotilla-kv/flotilla/internal/ops/backup"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv/rebuild"
)

// feed presents a mirror in shards that have the hash of a standby. If the primary has another hash, it keeps a copy of
// the mirror for that.
type feed struct {
	mirror *backup.Mirror
	target shardmap.Sharding
	// shards is the number of shards that the feed presents.
	shards int
	// resharded is nil if the hashes are equal, and before the first call of changes.
	resharded *rebuild.Resharded
}

func newFeed(m *backup.Mirror, target shardmap.Sharding) *feed {
	f := &feed{mirror: m, target: target, shards: m.Last.Shards}
	if m.Last.Hash != target.Hash {
		f.shards = target.Shards
	}
	return f
}

// changes is like rebuild.Cluster.Changes. It must succeed once before contents is called. If ctx ends, the next call
// returns the changes.
func (f *feed) changes(ctx context.Context) (rebuild.Changes, error) {
	changes, err := f.mirror.Changes(f.mirror.Last.Shards)
	if err != nil || f.mirror.Last.Hash == f.target.Hash {
		return changes, err
	}
	if f.resharded != nil {
		return f.resharded.Update(ctx, changes)
	}
	resharded, err := f.mirror.Reshard(ctx, f.target)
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
	return f.mirror.Cluster
}
