package snapshot

import (
	"context"
	"fmt"

	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/flotilla-kv/flotilla/internal/etcd/store"
	"github.com/flotilla-kv/flotilla/internal/etcd/virtual"
)

// Load creates a virtual etcd with the leases of the file and the latest version of each key. Earlier revisions count
// as compacted. Clients cannot use the etcd until it is complete. If Load fails, it removes the etcd again.
func (f *File) Load(ctx context.Context, e virtual.Etcd, settings store.Settings) (*store.Info, error) {
	// Ignore cancellation here. Without the response we would not know that there is an etcd to clean up.
	info, err := virtual.Call(context.WithoutCancel(ctx), e, store.Create, &store.Creation{Settings: settings, Loading: true})
	if err != nil {
		return nil, err
	}
	id := info.ID
	err = f.sendParts(ctx, func(part *store.Part) (err error) {
		part.ID = id
		info, err = virtual.Call(ctx, e, store.Load, part)
		return err
	})
	if err != nil {
		return abandon(context.WithoutCancel(ctx), e, id, err)
	}
	return info, nil
}

// abandon removes the etcd of an import that has failed. cause is the error of the import.
func abandon(ctx context.Context, e virtual.Etcd, id uint64, cause error) (*store.Info, error) {
	info, err := e.Describe(ctx)
	switch {
	case store.IsMissing(err), err == nil && info.ID != id:
		// Somebody else has removed the etcd.
		return nil, cause
	case err == nil && !info.Loading:
		// The import is complete. Only the response to its last part was lost.
		return info, nil
	case err == nil:
		err = e.Drop(ctx, store.Deletion{ID: id})
	}
	if err != nil {
		return nil, fmt.Errorf("%w; if flotilla etcd list shows the etcd as importing, remove it with flotilla etcd delete %s", cause, e.Name)
	}
	return nil, cause
}

// A part holds up to partBytes, or a single larger key. Each key or lease is charged an extra entryBytes, which limits
// the number of entries in a part.
const (
	partBytes  = 1 << 20
	entryBytes = 256
)

// sendParts sends the content of the file in parts: first the leases, then the keys, and the revision in the last part.
func (f *File) sendParts(ctx context.Context, send func(*store.Part) error) error {
	part, size := &store.Part{Leases: make(map[int64]int64)}, 0
	makeRoom := func(bytes int) (err error) {
		bytes += entryBytes
		if size > 0 && size+bytes > partBytes {
			err = send(part)
			part = &store.Part{Leases: make(map[int64]int64)}
			size = 0
		}
		size += bytes
		return err
	}
	for id, ttl := range f.leases {
		if err := makeRoom(0); err != nil {
			return err
		}
		part.Leases[id] = ttl
	}
	err := f.eachChange(ctx, func(position int64, kv *mvccpb.KeyValue) error {
		if f.latest[string(kv.Key)] != position {
			return nil
		}
		err := makeRoom(len(kv.Key) + len(kv.Value))
		part.Keys = append(part.Keys, kv)
		return err
	})
	if err != nil {
		return err
	}
	part.Revision = f.Revision
	return send(part)
}
