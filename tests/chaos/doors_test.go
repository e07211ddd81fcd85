//go:build chaos

package chaos

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"strings"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/ops/history"
)

// These constants set the timing of the clients.
const (
	opTimeout = 3 * time.Second
	thinkTime = 4 * time.Millisecond
)

// port is a kind of client, named after the port that it uses.
type port string

const (
	goPort    port = "go"
	redisPort port = "redis"
	etcdPort  port = "etcd"
)

var ports = []port{goPort, redisPort, etcdPort}

// pacer sets the pace of one client, and counts its successful operations.
type pacer struct {
	port port
	// pause is how long the client waits between two operations.
	pause time.Duration
	// onSuccess is called for each successful operation. It may be nil.
	onSuccess func(port)
}

func (p pacer) count(succeeded bool) {
	if succeeded && p.onSuccess != nil {
		p.onSuccess(p.port)
	}
}

// rest counts an operation, and waits until the next one is due.
func (p pacer) rest(ctx context.Context, succeeded bool) {
	p.count(succeeded)
	sleep(ctx, p.pause)
}

// door is a way into the cluster: one client library, and the node that it connects to.
type door struct {
	store  history.Store
	writer writer
	teller teller
	pacer  pacer
}

// redisClient returns a client for a node's Redis port. Its commands respect the deadline of their context.
func (c *faultyCluster) redisClient(i, connections int) *redis.Client {
	return c.RedisWith(redis.Options{Addr: c.RESP(i), DialerRetries: 1, PoolSize: connections, ContextTimeoutEnabled: true})
}

// errNoEffect marks a failure that certainly had no effect.
var errNoEffect = errors.New("without effect")

// convertError converts the error of a Redis write to the error that the Go client would return. The outcome is
// unknown unless the write certainly had no effect.
func convertError(err error) error {
	var redisErr redis.Error
	var netErr *net.OpError
	switch {
	case err == nil, errors.Is(err, errNoEffect), errors.Is(err, client.ErrConditionFailed):
		return err
	case errors.As(err, &redisErr):
		if strings.Contains(redisErr.Error(), "outcome unknown") {
			return &client.UnknownOutcomeError{Cause: err}
		}
		return err
	case errors.As(err, &netErr) && netErr.Op == "dial", errors.Is(err, redis.ErrPoolTimeout):
		return err
	}
	return &client.UnknownOutcomeError{Cause: err}
}

// redisStore adapts a node's Redis port to history.Store. Redis replies have no versions, so results have the version
// history.NoVersion.
type redisStore struct{ *redis.Client }

// otherReads is the number of reads of other keys that precede every fourth read. A node reads from its own replica
// only if many reads are waiting.
const otherReads = 100

func (s redisStore) Get(ctx context.Context, key string, _ ...client.ReadOption) (client.Item, error) {
	pipe := s.Pipeline()
	if rand.IntN(4) == 0 {
		for i := range otherReads {
			pipe.Get(ctx, fmt.Sprint("otherReads-", i))
		}
	}
	read := pipe.Get(ctx, key)
	_, _ = pipe.Exec(ctx) // each read has its own error
	value, err := read.Bytes()
	if errors.Is(err, redis.Nil) {
		return client.Item{}, client.ErrNotFound
	}
	return client.Item{Key: key, Value: value, Version: history.NoVersion}, err
}

func (s redisStore) Put(ctx context.Context, key string, value []byte, _ ...client.PutOption) (client.PutResult, error) {
	return client.PutResult{Version: history.NoVersion}, convertError(s.Set(ctx, key, value, 0).Err())
}

func (s redisStore) Delete(ctx context.Context, key string, _ ...client.DeleteOption) (client.DeleteResult, error) {
	n, err := s.Del(ctx, key).Result()
	return client.DeleteResult{Existed: n == 1}, convertError(err)
}

func (s redisStore) Incr(ctx context.Context, key string, delta int64) (int64, error) {
	n, err := s.IncrBy(ctx, key, delta).Result()
	return n, convertError(err)
}

// CompareAndSwap uses WATCH, GET, MULTI, SET and EXEC. If EXEC aborts, the key was written in the meantime, but may
// still have the same value. The operation then had no effect, and its result says nothing about the value.
func (s redisStore) CompareAndSwap(ctx context.Context, key string, old, value []byte, _ ...client.PutOption) (client.PutResult, error) {
	err := s.Watch(ctx, func(tx *redis.Tx) error {
		current, err := tx.Get(ctx, key).Bytes()
		switch {
		case errors.Is(err, redis.Nil):
			current = nil
		case err != nil:
			return fmt.Errorf("%w: %w", errNoEffect, err)
		}
		if (current == nil) != (old == nil) || !bytes.Equal(current, old) {
			return client.ErrConditionFailed
		}
		_, err = tx.TxPipelined(ctx, func(p redis.Pipeliner) error { return p.Set(ctx, key, value, 0).Err() })
		return err
	}, key)
	return client.PutResult{Version: history.NoVersion}, convertError(err)
}

// randomStore is a store that uses a random door for each operation.
type randomStore []door

// throughAny runs an operation through a random door, and counts it if it got a response.
func throughAny[T any](doors []door, operation func(history.Store) (T, error)) (T, error) {
	d := doors[rand.IntN(len(doors))]
	result, err := operation(d.store)
	d.pacer.count(err == nil || errors.Is(err, client.ErrNotFound) || errors.Is(err, client.ErrConditionFailed))
	return result, err
}

func (a randomStore) Get(ctx context.Context, key string, o ...client.ReadOption) (client.Item, error) {
	return throughAny(a, func(s history.Store) (client.Item, error) { return s.Get(ctx, key, o...) })
}

func (a randomStore) Put(ctx context.Context, key string, value []byte, o ...client.PutOption) (client.PutResult, error) {
	return throughAny(a, func(s history.Store) (client.PutResult, error) { return s.Put(ctx, key, value, o...) })
}

func (a randomStore) Delete(ctx context.Context, key string, o ...client.DeleteOption) (client.DeleteResult, error) {
	return throughAny(a, func(s history.Store) (client.DeleteResult, error) { return s.Delete(ctx, key, o...) })
}

func (a randomStore) Incr(ctx context.Context, key string, delta int64) (int64, error) {
	return throughAny(a, func(s history.Store) (int64, error) { return s.Incr(ctx, key, delta) })
}

func (a randomStore) CompareAndSwap(ctx context.Context, key string, old, value []byte, o ...client.PutOption) (client.PutResult, error) {
	return throughAny(a, func(s history.Store) (client.PutResult, error) { return s.CompareAndSwap(ctx, key, old, value, o...) })
}

// effect is what is known about the outcome of a write.
type effect uint8

const (
	// applied means that the write was acknowledged, or that a later Outcome call confirmed it.
	applied effect = iota
	// notApplied means that the write had no effect and never will.
	notApplied
	uncertain
)

// incrementer sends increments. incr returns known = false if an increment's result is unknown, even if it took effect.
type incrementer interface {
	incr(ctx context.Context, key string) (response int64, known bool, e effect)
}

// writer sends increments and appends.
type writer interface {
	incrementer
	append(ctx context.Context, key, token string) effect
}

// redisWriter writes through a node's Redis port.
type redisWriter struct{ *redis.Client }

func (w redisWriter) incr(ctx context.Context, key string) (int64, bool, effect) {
	n, err := w.Client.Incr(ctx, key).Result()
	e := effectOf(convertError(err))
	return n, e == applied, e
}

func (w redisWriter) append(ctx context.Context, key, token string) effect {
	return effectOf(convertError(w.Client.Append(ctx, key, token).Err()))
}

func effectOf(err error) effect {
	switch {
	case err == nil:
		return applied
	case errors.Is(err, client.ErrUnknownOutcome) && !errors.Is(err, errNoEffect):
		return uncertain
	}
	return notApplied
}

// goWriter writes through the Go client. It calls Outcome if the outcome of a write is unknown.
type goWriter struct{ *client.Client }

func (w goWriter) incr(ctx context.Context, key string) (int64, bool, effect) {
	n, err := w.Client.Incr(ctx, key, 1)
	return n, err == nil, w.effect(err)
}

func (w goWriter) append(ctx context.Context, key, token string) effect {
	_, err := w.Client.Append(ctx, key, []byte(token))
	return w.effect(err)
}

func (w goWriter) effect(err error) effect {
	var unknown *client.UnknownOutcomeError
	if !errors.As(err, &unknown) {
		return effectOf(err)
	}
	ctx, cancel := context.WithTimeout(context.Background(), opTimeout)
	defer cancel()
	outcome, err := w.Outcome(ctx, unknown.Write)
	switch {
	case err != nil:
		return uncertain
	case outcome == client.Applied:
		return applied
	case outcome == client.NotApplied || outcome == client.Refused:
		return notApplied
	}
	return uncertain
}
