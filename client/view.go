package client

import (
	"context"
	"fmt"
	"iter"
	"slices"

	"github.com/flotilla-kv/flotilla/internal/protocol"
)

var errNoViews = fmt.Errorf("%w: the cluster needs feature level %d: upgrade all nodes, and then run flotilla upgrade finish",
	ErrInvalid, protocol.Level9)

// View calls f once, with a read-only view of all keys at one moment. It returns the error of f unchanged. The view delays
// no write, and has
//
//   - each transaction whole or not at all,
//   - each write that was acknowledged before the call,
//   - if it has a write, also everything that the writing Client had written or read before.
//
// f may run for hours, but nodes keep old data for it meanwhile. Two nodes of each group have the view, so it survives
// elections, moves and the loss of any one node. If both lose it, reads fail with [ErrViewLost]. If no follower of a group
// can take the view within five seconds, or half of the context's time, only the leader has it.
//
// The context is only for opening the view, which needs a majority of each group. A single [Client.Scan], [Client.Count] or
// [Client.MultiGet] reads one moment by itself.
func (c *Client) View(ctx context.Context, f func(v *View) error) error {
	if f == nil {
		return fmt.Errorf("view: %w: the function is nil", ErrInvalid)
	}
	m, err := c.WaitMap(ctx)
	if err == nil && m.Level < protocol.Level9 {
		err = errNoViews
	}
	if err != nil {
		return fmt.Errorf("view: %w", err)
	}
	view, release, err := snapshotRead{client: c, isLong: true}.openView(ctx)
	if err != nil {
		return fmt.Errorf("view: %w", err)
	}
	defer release()
	defer view.HasEnded.Store(true)
	return f(&View{withSnapshot(c, view)})
}

// View is the state of all keys at one moment. Make it with [Client.View]. It is safe for concurrent use, and valid until
// that call returns. Keys do not expire in it. Its collections can only be read: a write, or a read that would wait, fails
// with ErrInvalid.
type View struct{ client *Client }

// Get is like Client.Get.
func (v *View) Get(ctx context.Context, key string) (Item, error) { return v.client.Get(ctx, key) }

// MultiGet is like Client.MultiGet.
func (v *View) MultiGet(ctx context.Context, keys []string) ([]OpResult, error) {
	return v.client.MultiGet(ctx, keys)
}

// Scan is like Client.Scan. A ReadOption has no effect.
func (v *View) Scan(ctx context.Context, options ...ScanOption) iter.Seq2[Item, error] {
	return v.client.Scan(ctx, append(slices.Clip(options), withoutReadOptions)...)
}

// Count is like Client.Count. A ReadOption has no effect.
func (v *View) Count(ctx context.Context, options ...ScanOption) (uint64, error) {
	return v.client.Count(ctx, append(slices.Clip(options), withoutReadOptions)...)
}

var withoutReadOptions = scanOption(func(s *scanSpec) { s.readOptions = nil })

// Hash is like Client.Hash.
func (v *View) Hash(key string) Hash { return v.client.Hash(key) }

// List is like Client.List.
func (v *View) List(key string) List { return v.client.List(key) }

// Set is like Client.Set.
func (v *View) Set(key string) Set { return v.client.Set(key) }

// SortedSet is like Client.SortedSet.
func (v *View) SortedSet(key string) SortedSet { return v.client.SortedSet(key) }

// Stream is like Client.Stream.
func (v *View) Stream(key string) Stream { return v.client.Stream(key) }
