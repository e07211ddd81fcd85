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

// Timing of the clients.
const (
	opTimeout = 3 * time.Second // per operation
	think     = 4 * time.Millisecond
)

// door returns a client for a node's Redis port, whose commands end with their context.
func (c *faultyCluster) door(i, connections int) *redis.Client {
	return c.RedisWith(redis.Options{Addr: c.RESP(i), DialerRetries: 1, PoolSize: connections, ContextTimeoutEnabled: true})
}

// errWithout marks a failure that certainly had no effect.
var errWithout = errors.New("without effect")

// settle converts a Redis error of a write to the error that the Go client would
// return. The write may have had an effect unless it is certain that it had none.
func settle(err error) error {
	var reply redis.Error
	var network *net.OpError
	switch {
	case err == nil, errors.Is(err, errWithout), errors.Is(err, client.ErrConditionFailed):
		return err
	case errors.As(err, &reply):
		if strings.Contains(reply.Error(), "outcome unknown") {
			return &client.UnknownOutcomeError{Cause: err}
		}
		return err
	case errors.As(err, &network) && network.Op == "dial", errors.Is(err, redis.ErrPoolTimeout):
		return err
	}
	return &client.UnknownOutcomeError{Cause: err}
}

// redisStore makes a node's Redis port a store whose history can be recorded.
type redisStore struct{ *redis.Client }

// otherReads is how many reads of other keys are sent before every fourth read,
// because a node only answers from its own replica when many reads are waiting.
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
	return client.Item{Key: key, Value: value, Version: history.Untold}, err
}

func (s redisStore) Put(ctx context.Context, key string, value []byte, _ ...client.PutOption) (client.PutResult, error) {
	return client.PutResult{Version: history.Untold}, settle(s.Set(ctx, key, value, 0).Err())
}

func (s redisStore) Delete(ctx context.Context, key string, _ ...client.DeleteOption) (client.DeleteResult, error) {
	n, err := s.Del(ctx, key).Result()
	return client.DeleteResult{Existed: n == 1}, settle(err)
}

func (s redisStore) Incr(ctx context.Context, key string, by int64) (int64, error) {
	n, err := s.IncrBy(ctx, key, by).Result()
	return n, settle(err)
}

// CompareAndSwap uses WATCH, GET, MULTI, SET and EXEC. If EXEC refuses, the key
// was written in the meantime, but may have the same value. The operation then
// had no effect, and its answer says nothing about the value.
func (s redisStore) CompareAndSwap(ctx context.Context, key string, old, value []byte, _ ...client.PutOption) (client.PutResult, error) {
	err := s.Watch(ctx, func(tx *redis.Tx) error {
		found, err := tx.Get(ctx, key).Bytes()
		switch {
		case errors.Is(err, redis.Nil):
			found = nil
		case err != nil:
			return fmt.Errorf("%w: %w", errWithout, err)
		}
		if (found == nil) != (old == nil) || !bytes.Equal(found, old) {
			return client.ErrConditionFailed
		}
		_, err = tx.TxPipelined(ctx, func(p redis.Pipeliner) error { return p.Set(ctx, key, value, 0).Err() })
		return err
	}, key)
	return client.PutResult{Version: history.Untold}, settle(err)
}

// anyDoor is a store that uses a random connection for each operation.
type anyDoor []history.Store

func (a anyDoor) pick() history.Store { return a[rand.IntN(len(a))] }

func (a anyDoor) Get(ctx context.Context, key string, o ...client.ReadOption) (client.Item, error) {
	return a.pick().Get(ctx, key, o...)
}

func (a anyDoor) Put(ctx context.Context, key string, value []byte, o ...client.PutOption) (client.PutResult, error) {
	return a.pick().Put(ctx, key, value, o...)
}

func (a anyDoor) Delete(ctx context.Context, key string, o ...client.DeleteOption) (client.DeleteResult, error) {
	return a.pick().Delete(ctx, key, o...)
}

func (a anyDoor) Incr(ctx context.Context, key string, by int64) (int64, error) {
	return a.pick().Incr(ctx, key, by)
}

func (a anyDoor) CompareAndSwap(ctx context.Context, key string, old, value []byte, o ...client.PutOption) (client.PutResult, error) {
	return a.pick().CompareAndSwap(ctx, key, old, value, o...)
}

// effect is what is known about a write.
type effect uint8

const (
	applied effect = iota // took effect: it was answered, or a later question confirmed it
	without               // had no effect and never will
	open                  // unknown
)

// writer makes increments and appends. known is false if the result of an
// increment is not known, although it took effect.
type writer interface {
	incr(ctx context.Context, key string) (answer int64, known bool, e effect)
	append(ctx context.Context, key, token string) effect
}

// redisWriter writes through a node's Redis port.
type redisWriter struct{ *redis.Client }

func (w redisWriter) incr(ctx context.Context, key string) (int64, bool, effect) {
	n, err := w.Client.Incr(ctx, key).Result()
	e := effectOf(settle(err))
	return n, e == applied, e
}

func (w redisWriter) append(ctx context.Context, key, token string) effect {
	return effectOf(settle(w.Client.Append(ctx, key, token).Err()))
}

func effectOf(err error) effect {
	switch {
	case err == nil:
		return applied
	case errors.Is(err, client.ErrUnknownOutcome) && !errors.Is(err, errWithout):
		return open
	}
	return without
}

// goWriter writes through the Go client. If the outcome of a write is unknown, it
// asks for it.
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
		return open
	case outcome == client.Applied:
		return applied
	case outcome == client.NotApplied || outcome == client.Refused:
		return without
	}
	return open
}
