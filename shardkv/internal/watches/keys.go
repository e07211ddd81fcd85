package watches

import (
	"context"
	"time"

	"google.golang.org/grpc/codes"
	grpcstatus "google.golang.org/grpc/status"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
)

const (
	eventHead    = 29  // size that a key adds to a page besides key and value
	beginsAtOnce = 256 // shards with few keys that share a message
	viewTries    = 100 // to get a view and the history as of the same index

	// PageTimeout is how long a client may take to read one page of keys, because the view holds
	// memory and disk space.
	PageTimeout = 30 * time.Second
)

// beginWithKeys begins some watches that start with the shard's keys, and says whether there are more. It ends after
// a shard with many keys, so that the other shards do not fall behind the history in the meantime.
func (w *Watch) beginWithKeys(ctx context.Context) (more bool, err error) {
	if len(w.awaitKeys) == 0 {
		return false, nil
	}
	for size, n := 0, 0; len(w.awaitKeys) > 0 && size < PieceBytes && n < beginsAtOnce; n++ {
		id := w.awaitKeys[0]
		w.awaitKeys = w.awaitKeys[1:]
		if c := w.cursors[id]; c != nil && !c.begun && c.now.Served {
			sent, err := w.reportKeys(ctx, id, c)
			if err != nil {
				return false, err
			}
			size += sent
		}
	}
	return len(w.awaitKeys) > 0, w.flushInTime()
}

// reportKeys sends the shard's keys as of one version, and returns their size. The last page stays in the next message.
func (w *Watch) reportKeys(ctx context.Context, id shardmap.ShardID, c *cursor) (total int, err error) {
	view, now, err := w.viewAt(ctx, id)
	if err != nil {
		return 0, err
	}
	defer view.Close()
	if !now.Served {
		return 0, nil // beginOrEndShards will handle it
	}
	state, err := machine.ReadGroup(view)
	if err != nil {
		return 0, err
	}
	c.now, c.version = now, now.Through
	w.beginShard(id, c)
	part := &flotillav1.WatchPart{Kind: flotillav1.WatchPart_STATE, Shard: uint64(id), Version: c.version}
	size := 0
	err = machine.EachKey(view, id, now.Copy, state.Time, w.about.Key, w.about.Prefix, func(key []byte, r machine.Record) error {
		part.Events = append(part.Events, &flotillav1.WatchEvent{Key: key, Value: r.Text(), Version: r.Version, ExpireAtMs: r.Expires, Type: uint32(r.Type)})
		size += eventHead + len(key) + len(r.Value)
		if size < PageBytes {
			return nil
		}
		w.add(part)
		total += size
		part, size = &flotillav1.WatchPart{Kind: flotillav1.WatchPart_STATE, Shard: uint64(id), Version: c.version}, 0
		return w.flushInTime()
	})
	part.Kind = flotillav1.WatchPart_STATE_END
	w.add(part)
	return total + size, err
}

// flushInTime sends a page of keys. If the client does not read it in time, the watch has stalled.
func (w *Watch) flushInTime() error {
	late := time.AfterFunc(PageTimeout, func() {
		select {
		case w.stalled <- struct{}{}:
		default:
		}
	})
	defer late.Stop()
	return w.flush(false)
}

// viewAt returns a view, and what the history says of the shard as of the same index.
func (w *Watch) viewAt(ctx context.Context, id shardmap.ShardID) (*statestore.View, machine.ShardHistory, error) {
	for range viewTries {
		view, err := w.source.Replica.View()
		if err != nil {
			return nil, machine.ShardHistory{}, err
		}
		at, err := view.Index()
		var now machine.ShardHistory
		var applied raft.Index
		if err == nil {
			now, applied, err = w.publishedThrough(ctx, id, at)
		}
		if err == nil && applied == at {
			return view, now, nil
		}
		view.Close()
		if err != nil {
			return nil, machine.ShardHistory{}, err
		}
	}
	return nil, machine.ShardHistory{}, grpcstatus.Error(codes.Unavailable, "the group changes too fast to read its keys as of one version: try again")
}

// publishedThrough waits until the history has published everything that a view shows. That
// does not take long.
func (w *Watch) publishedThrough(ctx context.Context, id shardmap.ShardID, at raft.Index) (now machine.ShardHistory, applied raft.Index, err error) {
	for {
		now, applied, _ = w.source.History.Shard(id)
		if applied >= at {
			return now, applied, nil
		}
		select {
		case <-time.After(time.Millisecond):
		case <-ctx.Done():
			return now, applied, ctx.Err()
		}
	}
}
