package history

import (
	"context"
	"errors"
	"strconv"
	"strings"

	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/base/tick"
)

// Store is the store to test, such as a client.Client.
type Store interface {
	Get(ctx context.Context, key string, options ...client.ReadOption) (client.Item, error)
	Put(ctx context.Context, key string, value []byte, options ...client.PutOption) (client.PutResult, error)
	Delete(ctx context.Context, key string, options ...client.DeleteOption) (client.DeleteResult, error)
	Incr(ctx context.Context, key string, by int64) (int64, error)
	CompareAndSwap(ctx context.Context, key string, old, value []byte, options ...client.PutOption) (client.PutResult, error)
}

// useStore runs one client of the store, with one operation at a time.
func (r *recorder) useStore(ctx context.Context, clientID int) {
	w := r.newWorker(clientID)
	for ctx.Err() == nil {
		slot := w.random.IntN(r.plan.Keys)
		op := w.choose(slot)
		op.Route = Direct
		if n := w.random.IntN(len(r.plan.Reads) + 1); op.Kind == Get && n > 0 {
			op.Route = r.plan.Reads[n-1]
		}
		var err error
		begin, end := r.timed(func(ctx context.Context) { err = op.execute(ctx, r.store) })
		op.Begin, op.End = begin, end
		w.add(op, slot, err)
		if err != nil {
			r.noteError(&r.history.Error, err)
		}
		if isDenied(err) {
			r.stop()
		}
		_ = tick.Sleep(ctx, r.plan.Pause)
	}
}

// isDenied reports whether err is client.ErrDenied. It matches the text, because the upgrade tests build this package
// against older clients that lack that variable.
func isDenied(err error) bool { return err != nil && strings.Contains(err.Error(), "NOPERM ") }

func (r Route) readOptions() []client.ReadOption {
	if r == Follower {
		return []client.ReadOption{client.Follower()}
	}
	return nil
}

// execute runs an operation, and fills in the response.
func (op *Op) execute(ctx context.Context, s Store) (err error) {
	switch op.Kind {
	case Get:
		item, err := s.Get(ctx, op.Key, op.Route.readOptions()...)
		if errors.Is(err, client.ErrNotFound) {
			return nil
		}
		op.Present = true
		op.Version = item.Version
		if err == nil {
			op.Result, err = strconv.ParseInt(string(item.Value), 10, 64)
		}
		return err
	case Put:
		put, err := s.Put(ctx, op.Key, decimal(op.Value))
		op.Version = put.Version
		return err
	case Delete:
		deleted, err := s.Delete(ctx, op.Key)
		op.Present = deleted.Existed
		return err
	case Incr:
		op.Result, err = s.Incr(ctx, op.Key, op.Value)
		return err
	}
	var old []byte
	if op.HasOld {
		old = decimal(op.Old)
	}
	put, err := s.CompareAndSwap(ctx, op.Key, old, decimal(op.Value))
	op.Present = err == nil
	op.Version = put.Version
	if errors.Is(err, client.ErrConditionFailed) {
		return nil
	}
	return err
}

func decimal(n int64) []byte { return strconv.AppendInt(nil, n, 10) }
