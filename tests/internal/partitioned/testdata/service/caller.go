package main

import (
	"context"
	"fmt"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/cespare/xxhash/v2"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"

	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/client/partition"
	"github.com/flotilla-kv/flotilla/tests/internal/partitioned/journal"
)

const callTimeout = 40 * time.Second

// runCaller reads and increments a counter of its own in each partition, until ctx ends. A counter has one call at a time.
func runCaller(ctx context.Context, c *client.Client, j journal.Writer, sets []string) {
	var loops sync.WaitGroup
	for _, set := range sets {
		directory := must(partition.Follow(ctx, c, set))
		conn := must(directory.Dial(grpc.WithTransportCredentials(insecure.NewCredentials())))
		for id := range *partitions {
			loops.Go(func() {
				for key := keyIn(id); sleep(ctx, rand.N(2**interval)) == nil; {
					j.Add(call(conn, journal.Partition{Set: set, ID: id}, key))
				}
			})
		}
	}
	loops.Wait()
}

// keyIn returns a key of a partition that no other caller uses. Release 0.6.0 has no function for a key's partition.
func keyIn(id int) string {
	for i := 0; ; i++ {
		if key := fmt.Sprint(*name, "-", i); xxhash.Sum64String(key)%uint64(*partitions) == uint64(id) {
			return key
		}
	}
}

func call(conn *grpc.ClientConn, p journal.Partition, key string) journal.Event {
	ctx, cancel := context.WithTimeout(partition.WithKey(context.Background(), key), callTimeout)
	defer cancel()
	kind := [...]journal.Kind{journal.Read, journal.Increment}[rand.N(2)]
	q, r, began := request{Set: p.Set, Key: key, IsIncrement: kind == journal.Increment}, reply{}, time.Now()
	err := conn.Invoke(ctx, "/"+serviceName+"/"+methodName, q, &r, grpc.ForceCodec(codec{}))
	e := journal.Event{Kind: kind, Partition: p, Key: key, Took: time.Since(began), Value: r.Value, Token: r.Token, HeldAt: r.HeldAt}
	if err != nil {
		e.Err, e.Code = err.Error(), status.Code(err).String()
	}
	return e
}
