//go:build chaos

package chaos

import (
	"bytes"
	"context"

	"github.com/flotilla-kv/flotilla/client"
)

// pusher returns a writer that appends tokens to Redis lists instead of strings. The lists soon grow large enough to be
// stored in several parts (pages).
func pusher(w writer) writer {
	switch w := w.(type) {
	case redisWriter:
		return redisPusher{w}
	case goWriter:
		return goPusher{w}
	}
	panic("this writer has no lists")
}

type redisPusher struct{ redisWriter }

func (w redisPusher) append(ctx context.Context, key, token string) effect {
	return effectOf(convertError(w.RPush(ctx, key, token).Err()))
}

type goPusher struct{ goWriter }

func (w goPusher) append(ctx context.Context, key, token string) effect {
	_, err := w.List(key).PushRight(ctx, []byte(token))
	return w.effect(err)
}

// readListWithRetries returns a getter that reads all elements of a Redis list.
func readListWithRetries(c *client.Client) getter {
	return func(ctx context.Context, key string) (string, error) {
		var elements [][]byte
		err := withRetries(ctx, func() (err error) {
			elements, err = c.List(key).Range(ctx, 0, -1)
			return err
		})
		return string(bytes.Join(elements, nil)), err
	}
}
