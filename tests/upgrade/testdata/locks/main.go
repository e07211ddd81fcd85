// Locks increments the key "count" under a named lock, with a plain read and a plain write. It starts once the key
// exists. Its argument is the address of a node.
package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"strconv"
	"sync"
	"time"

	"github.com/flotilla-kv/flotilla/client"
)

const callers, turns = 4, 50

func main() {
	c := must(client.New(client.Options{Servers: os.Args[1:], Timeout: time.Minute}))
	defer c.Close()
	ctx := context.Background()
	start := must(c.Watch(ctx, "count"))
	fmt.Println("ready")
	must(start.Next(ctx))
	start.Close()
	var all sync.WaitGroup
	for range callers {
		all.Go(func() {
			for range turns {
				increment(ctx, c)
			}
		})
	}
	all.Wait()
	fmt.Println("done")
}

func increment(ctx context.Context, c *client.Client) {
	lock, err := c.TryLock(ctx, "count")
	if errors.Is(err, client.ErrLocked) {
		lock, err = c.Lock(ctx, "count")
	}
	must(lock, err)
	n := must(strconv.Atoi(string(must(c.Get(ctx, "count")).Value)))
	if h := must(c.Holder(ctx, "count")); h.Token != lock.Token() {
		log.Fatalf("the holder is %d, not %d", h.Token, lock.Token())
	}
	must(c.Put(ctx, "count", []byte(strconv.Itoa(n+1))))
	must(lock, lock.Unlock(ctx))
}

func must[T any](v T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return v
}
