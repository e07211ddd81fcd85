package client_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

// connect returns a client of the node that the examples use.
func connect(t *testing.T) *client.Client {
	t.Helper()
	if os.Getenv("FLOTILLA_SERVER") == "" {
		t.Cleanup(startNodes())
	}
	c, err := client.New(client.Options{Servers: []string{os.Getenv("FLOTILLA_SERVER")}})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close() })
	return c
}

// TestCommandsOnANode does what the fake cluster of other tests cannot show.
func TestCommandsOnANode(t *testing.T) {
	c := connect(t)
	ctx, cancel := context.WithTimeout(t.Context(), wait.Deadline)
	defer cancel()
	from, to := inTwoGroups(t, c, "node:jobs")

	// Workers move elements between groups, and their answers get lost. Each element is moved once.
	var elements [][]byte
	for i := range 60 {
		elements = append(elements, fmt.Appendf(nil, "%02d", i))
	}
	var workers sync.WaitGroup
	for range 4 {
		workers.Go(func() {
			for {
				brief, cancel := context.WithTimeout(ctx, 8*time.Millisecond)
				_, err := c.Do(brief, "BLMOVE", from, to, "LEFT", "RIGHT", 0)
				cancel()
				if n, lenErr := c.List(to).Len(ctx); lenErr != nil || n == int64(len(elements)) {
					return
				}
				if err != nil && !errors.Is(err, context.DeadlineExceeded) {
					t.Error(err)
					return
				}
			}
		})
	}
	if _, err := c.List(from).PushRight(ctx, elements...); err != nil {
		t.Fatal(err)
	}
	workers.Wait()
	moved, err := c.List(to).Range(ctx, 0, -1)
	slices.SortFunc(moved, bytes.Compare)
	if err != nil || !slices.EqualFunc(moved, elements, bytes.Equal) {
		t.Errorf("moved %s, %v", moved, err)
	}

	// The methods for keys work with all types.
	if err := c.Expire(ctx, to, time.Hour); err != nil {
		t.Error(err)
	}
	if r, err := c.Do(ctx, "TTL", to); err != nil {
		t.Error(err)
	} else if left, err := r.Int(); left < 3500 || err != nil {
		t.Errorf("%d seconds left, %v", left, err)
	}
	if r, err := c.Delete(ctx, to); err != nil || !r.Existed {
		t.Errorf("delete: %+v, %v", r, err)
	}
	if r, err := c.Do(ctx, "KEYS", "node:*"); err != nil {
		t.Error(err)
	} else if keys, err := r.Strings(); len(keys) != 0 || err != nil {
		t.Errorf("left: %q, %v", keys, err)
	}
}

// TestPassedTTL: a program computes a TTL from a deadline, and the deadline has passed meanwhile.
func TestPassedTTL(t *testing.T) {
	c := connect(t)
	ctx, cancel := context.WithTimeout(t.Context(), wait.Deadline)
	defer cancel()
	_, far := inTwoGroups(t, c, "passed:k")
	passed := client.TTL(time.Until(time.Now().Add(-time.Microsecond)))
	for name, write := range map[string]func(key string) error{
		"Put": func(key string) error {
			_, err := c.Put(ctx, key, []byte("new"), passed)
			return err
		},
		"CompareAndSwap": func(key string) error {
			_, err := c.CompareAndSwap(ctx, key, []byte("old"), []byte("new"), passed)
			return err
		},
		"Expire": func(key string) error { return c.Expire(ctx, key, -time.Microsecond) },
		"Batch": func(key string) error {
			_, err := c.Batch(ctx, client.PutOp(key, []byte("new"), passed))
			return err
		},
		"Txn": func(key string) error {
			_, err := c.Txn().Then(client.PutOp(key, []byte("new"), passed)).Commit(ctx)
			return err
		},
		"Txn in two groups": func(key string) error {
			_, err := c.Txn().Then(client.PutOp(key, []byte("new"), passed), client.PutOp(far, nil)).Commit(ctx)
			return err
		},
	} {
		const key = "passed:k"
		if _, err := c.Put(ctx, key, []byte("old")); err != nil {
			t.Fatal(err)
		}
		if err := write(key); err != nil {
			t.Errorf("%s: %v", name, err)
		}
		if item, err := c.Get(ctx, key); !errors.Is(err, client.ErrNotFound) {
			t.Errorf("%s: there is %q, which expires at %v, %v", name, item.Value, item.Expires, err)
		}
	}
}

// inTwoGroups returns two keys that different groups serve.
func inTwoGroups(t *testing.T, c *client.Client, prefix string) (a, b string) {
	t.Helper()
	m, err := c.WaitMap(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	_, home := m.Owner([]byte(prefix))
	for i := 0; ; i++ {
		key := fmt.Sprint(prefix, i)
		if _, other := m.Owner([]byte(key)); other.Group != home.Group {
			return prefix, key
		}
	}
}
