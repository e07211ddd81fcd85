package watches

import (
	"context"
	"errors"
	"time"

	"google.golang.org/grpc/codes"
	grpcstatus "google.golang.org/grpc/status"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/wakeup"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
)

const (
	// keyOverheadBytes is the overhead of a key in a page, in addition to its name and value.
	keyOverheadBytes = 29
	// shardsPerMessageMax is how many small shards can share one message.
	shardsPerMessageMax = 256
	// viewAttemptsMax limits the attempts to get a view and the history at the same log index.
	viewAttemptsMax = 100

	// PageTimeout is how long a client may take to read one page of keys, because the view holds
	// memory and disk space.
	PageTimeout = 30 * time.Second
)

// beginWithKeys sends the current keys (the initial snapshot) of the next shards, in batches called pages, and reports
// whether more shards remain. Later changes come from the history, a bounded buffer of recent writes. So it returns after a
// large shard, before the history drops changes of the shards that have already begun.
func (w *Watch) beginWithKeys(ctx context.Context) (hasMore bool, err error) {
	if w.waitsForIntents() || w.nextWithKeys() == nil {
		return false, nil
	}
	if err := w.awaitPage(ctx, w.snapshotLacksMemory); err != nil {
		return false, err
	}
	if err := w.beginEmptyShards(ctx); err != nil {
		return false, err
	}
	c := w.nextWithKeys()
	// Each shard adds two parts to the message: BEGIN and STATE_END.
	for size := 0; c != nil && size < PieceBytes && len(w.pending.parts) < 2*shardsPerMessageMax; {
		messageBefore := w.pending
		sentBytes, err := w.reportKeys(ctx, c)
		w.snapshotLacksMemory = errors.Is(err, errNoMemory)
		if w.snapshotLacksMemory {
			// Roll back. The next call waits for memory, and starts this shard again.
			clear(w.pending.parts[len(messageBefore.parts):])
			w.pending = messageBefore
			c.phase = startsWithSnapshot
			break
		}
		if err != nil {
			return false, err
		}
		size += sentBytes
		w.nextSnapshot++
		c = w.nextWithKeys()
	}
	return c != nil, w.flushInTime()
}

// nextWithKeys returns the next served shard that still needs its initial snapshot, or nil.
func (w *Watch) nextWithKeys() *cursor {
	for ; w.nextSnapshot < len(w.cursors); w.nextSnapshot++ {
		if c := &w.cursors[w.nextSnapshot]; c.phase == startsWithSnapshot && c.isServed {
			return c
		}
	}
	return nil
}

// awaitPage waits until the watch may read keys. If reserveLargest is true, it first reserves memory for the largest
// possible page.
func (w *Watch) awaitPage(ctx context.Context, reserveLargest bool) error {
	if reserveLargest {
		if err := w.source.Admission.AwaitMemory(ctx, messageBytesMax); err != nil {
			return err
		}
	}
	return w.source.Admission.AwaitTurn(ctx)
}

var errNoMemory = errors.New("there is no memory for the first page of a shard")

// reportKeys sends the shard's keys as of one version, and returns their size. It leaves the last page in the pending
// message, for the caller to send. If the error is errNoMemory, nothing was sent.
func (w *Watch) reportKeys(ctx context.Context, c *cursor) (sentBytes int, err error) {
	id := c.shard()
	view, history, err := w.viewAt(ctx, id)
	if err != nil {
		return 0, err
	}
	defer view.Close()
	if !history.Served {
		// beginOrEnd handles shards that are not served.
		return 0, nil
	}
	if history.Quarantined {
		// The shard waits, as in an outage. The end of the quarantine changes its ownership, which brings the watch back here.
		w.pending.waitReason = machine.RefuseQuarantined(id).Message
		return 0, nil
	}
	state, err := machine.ReadGroup(view)
	if err != nil {
		return 0, err
	}
	w.beginShard(c, history.LastVersion)
	part := &flotillav1.WatchPart{Kind: flotillav1.WatchPart_STATE, Shard: uint64(id), Version: c.version}
	size := 0
	err = machine.EachKey(view, id, history.LastIncarnation, state.Time, w.selection.Key, w.selection.Prefix, func(key []byte, r machine.Record) error {
		part.Events = append(part.Events, &flotillav1.WatchEvent{Key: key, Value: r.Text(), Version: r.Version, ExpireAtMs: r.Expires, Type: uint32(r.Type)})
		keyBytes := keyOverheadBytes + len(key) + len(r.Value)
		size += keyBytes
		w.pending.bytes += keyBytes
		if sentBytes == 0 && !w.source.Admission.HasMemory(w.pending.bytes) {
			return errNoMemory
		}
		if size < PageBytes {
			return nil
		}
		w.add(part)
		sentBytes += size
		part = &flotillav1.WatchPart{Kind: flotillav1.WatchPart_STATE, Shard: uint64(id), Version: c.version}
		size = 0
		if err := w.flushInTime(); err != nil {
			return err
		}
		return w.awaitPage(ctx, true /* reserveLargest */)
	})
	part.Kind = flotillav1.WatchPart_STATE_END
	w.add(part)
	return sentBytes + size, err
}

// flushInTime sends a page of keys. If the client does not read it in time, the watch has stalled.
func (w *Watch) flushInTime() error {
	timer := time.AfterFunc(PageTimeout, func() {
		wakeup.Send(w.stalled)
	})
	defer timer.Stop()
	return w.flush(false /* evenIfEmpty */)
}

// viewAt returns a view of the store and the shard's history, both at the same log index.
func (w *Watch) viewAt(ctx context.Context, id shardmap.ShardID) (*statestore.View, machine.ShardHistory, error) {
	for range viewAttemptsMax {
		view, err := w.source.Replica.View()
		if err != nil {
			return nil, machine.ShardHistory{}, err
		}
		viewIndex, err := view.Index()
		var history machine.ShardHistory
		var historyIndex raft.Index
		if err == nil {
			history, historyIndex, err = w.awaitHistory(ctx, id, viewIndex)
		}
		if err == nil && historyIndex == viewIndex {
			return view, history, nil
		}
		view.Close()
		if err != nil {
			return nil, machine.ShardHistory{}, err
		}
	}
	return nil, machine.ShardHistory{}, grpcstatus.Error(codes.Unavailable, "the group changes too fast to read its keys as of one version: try again")
}

// awaitHistory waits until the history has published everything that a view shows. That
// does not take long.
func (w *Watch) awaitHistory(ctx context.Context, id shardmap.ShardID, viewIndex raft.Index) (history machine.ShardHistory, historyIndex raft.Index, err error) {
	for {
		history, historyIndex, _ = w.source.History.Shard(id)
		if historyIndex >= viewIndex {
			return history, historyIndex, nil
		}
		select {
		case <-time.After(time.Millisecond):
		case <-ctx.Done():
			return history, historyIndex, ctx.Err()
		}
	}
}
