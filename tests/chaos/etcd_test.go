//go:build chaos

package chaos

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strconv"
	"strings"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/connectivity"

	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/ops/history"
)

// etcdLoad is the part of an epoch that uses the etcd ports. It has registers and a counter of its own, because other
// clients cannot see the keys of a virtual etcd.
type etcdLoad struct {
	stores []etcdStore
	// history is set when the load has stopped.
	history *history.History
	counter *counter
}

// beginEtcdLoad adds etcd clients to an epoch. They stop when ctx ends.
func beginEtcdLoad(ctx context.Context, e *epoch, plan history.Plan) *etcdLoad {
	l := &etcdLoad{stores: e.clients.etcd, counter: newCounter(e.name + "-etcd-counter")}
	var doors randomStore
	for _, s := range l.stores {
		doors = append(doors, door{store: s, pacer: e.clients.pacer(etcdPort)})
		e.running.Go(func() { l.counter.work(ctx, s, e.clients.pacer(etcdPort)) })
	}
	e.running.Go(func() { l.history = history.Record(ctx, doors, plan) })
	return l
}

func (l *etcdLoad) checkProgress() error {
	l.counter.mu.Lock()
	defer l.counter.mu.Unlock()
	if l.counter.outcomes.ok < 10 {
		return fmt.Errorf("only %d increments of %s were acknowledged", l.counter.outcomes.ok, l.counter.key)
	}
	return nil
}

// read is a getter. It tries random nodes until one responds.
func (l *etcdLoad) read(ctx context.Context, key string) (value string, err error) {
	err = withRetries(ctx, func() error {
		opCtx, cancel := context.WithTimeout(ctx, opTimeout)
		defer cancel()
		item, err := l.stores[rand.IntN(len(l.stores))].Get(opCtx, key)
		value = string(item.Value)
		if errors.Is(err, client.ErrNotFound) {
			return nil
		}
		return err
	})
	return value, err
}

// etcdStore adapts a node's etcd port to history.Store. The version of a key is the revision of its last change.
type etcdStore struct{ conn *grpc.ClientConn }

func (s etcdStore) Get(ctx context.Context, key string, _ ...client.ReadOption) (client.Item, error) {
	r, err := pb.NewKVClient(s.conn).Range(ctx, &pb.RangeRequest{Key: []byte(key)})
	if err != nil {
		return client.Item{}, err
	}
	if len(r.Kvs) == 0 {
		return client.Item{}, client.ErrNotFound
	}
	return client.Item{Key: key, Value: r.Kvs[0].Value, Version: uint64(r.Kvs[0].ModRevision)}, nil
}

// write runs one operation if the comparisons hold. It returns the errors that the Go client would return.
func (s etcdStore) write(ctx context.Context, op *pb.RequestOp, comparisons ...*pb.Compare) (*pb.TxnResponse, error) {
	if s.conn.GetState() != connectivity.Ready {
		// After a call, gRPC does not say whether it has sent the request.
		s.conn.Connect()
		return nil, fmt.Errorf("%w: not connected to %s", errNoEffect, s.conn.Target())
	}
	r, err := pb.NewKVClient(s.conn).Txn(ctx, &pb.TxnRequest{Compare: comparisons, Success: []*pb.RequestOp{op}})
	switch {
	case err == nil && !r.Succeeded:
		return nil, client.ErrConditionFailed
	case err == nil || strings.HasSuffix(err.Error(), "had no effect"):
		return r, err
	}
	return nil, &client.UnknownOutcomeError{Cause: err}
}

func (s etcdStore) putIf(ctx context.Context, key string, value []byte, comparisons ...*pb.Compare) (client.PutResult, error) {
	put := &pb.RequestOp_RequestPut{RequestPut: &pb.PutRequest{Key: []byte(key), Value: value}}
	r, err := s.write(ctx, &pb.RequestOp{Request: put}, comparisons...)
	return client.PutResult{Version: uint64(r.GetHeader().GetRevision())}, err
}

// changedAt holds if a key was last changed at a revision. The revision of a missing key is 0.
func changedAt(key string, revision uint64) *pb.Compare {
	return &pb.Compare{Key: []byte(key), Target: pb.Compare_MOD, TargetUnion: &pb.Compare_ModRevision{ModRevision: int64(revision)}}
}

func (s etcdStore) Put(ctx context.Context, key string, value []byte, _ ...client.PutOption) (client.PutResult, error) {
	return s.putIf(ctx, key, value)
}

func (s etcdStore) Delete(ctx context.Context, key string, _ ...client.DeleteOption) (client.DeleteResult, error) {
	deletion := &pb.RequestOp_RequestDeleteRange{RequestDeleteRange: &pb.DeleteRangeRequest{Key: []byte(key)}}
	r, err := s.write(ctx, &pb.RequestOp{Request: deletion})
	if err != nil {
		return client.DeleteResult{}, err
	}
	return client.DeleteResult{Existed: r.Responses[0].GetResponseDeleteRange().GetDeleted() == 1}, nil
}

// Incr reads a key, and writes it if it has not changed since. Otherwise it fails without effect.
func (s etcdStore) Incr(ctx context.Context, key string, delta int64) (int64, error) {
	item, err := s.Get(ctx, key)
	var value int64
	if err == nil {
		value, err = strconv.ParseInt(string(item.Value), 10, 64)
	}
	if err != nil && !errors.Is(err, client.ErrNotFound) {
		return 0, fmt.Errorf("%w: %w", errNoEffect, err)
	}
	_, err = s.putIf(ctx, key, decimal(value+delta), changedAt(key, item.Version))
	return value + delta, err
}

func (s etcdStore) CompareAndSwap(ctx context.Context, key string, old, value []byte, _ ...client.PutOption) (client.PutResult, error) {
	if old == nil {
		return s.putIf(ctx, key, value, changedAt(key, 0))
	}
	return s.putIf(ctx, key, value, &pb.Compare{Key: []byte(key), Target: pb.Compare_VALUE, TargetUnion: &pb.Compare_Value{Value: old}})
}

func (s etcdStore) incr(ctx context.Context, key string) (int64, bool, effect) {
	n, err := s.Incr(ctx, key, 1)
	return n, err == nil, effectOf(err)
}
