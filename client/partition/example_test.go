package partition_test

import (
	"context"
	"fmt"
	"time"

	"google.golang.org/grpc"

	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/client/partition"
)

// docs/reference/partitions.md quotes saveOnClose, and the tests of this package run these functions.

func sweepAll(ctx context.Context, c *client.Client, sweep func(*partition.Partition)) error {
	w, err := partition.Join(ctx, c, partition.Options{Set: "sweepers", Partitions: 16}, func(p *partition.Partition) (any, error) {
		p.Go(func() { sweep(p) }) // sweep returns when p.Context() ends
		return nil, nil
	})
	if err != nil {
		return err
	}
	select {
	case <-ctx.Done():
	case <-w.Done():
	}
	return w.Leave()
}

func saveOnClose(p *partition.Partition, snapshot func() []byte) {
	p.OnClose(func(ctx context.Context) error {
		_, err := p.Commit(ctx, client.PutOp(p.Prefix()+"state", snapshot()))
		return err
	})
}

func callOwner(ctx context.Context, c *client.Client, user string, call func(context.Context, *grpc.ClientConn) error, options ...grpc.DialOption) error {
	d, err := partition.Follow(ctx, c, "carts") // once for the whole program, like Dial
	if err != nil {
		return err
	}
	defer d.Close()
	conn, err := d.Dial(options...)
	if err != nil {
		return err
	}
	defer conn.Close()
	ctx, cancel := context.WithTimeout(ctx, 15*time.Second)
	defer cancel()
	return call(partition.WithKey(ctx, user), conn)
}

// A caller that does not use gRPC looks the address up for each request.
func ExampleDirectory_Owner() {
	c, err := client.New(client.Options{Servers: []string{"127.0.0.1:7000"}})
	if err != nil {
		panic(err)
	}
	defer c.Close()
	d, err := partition.Follow(context.Background(), c, "counters")
	if err != nil {
		panic(err)
	}
	defer d.Close()
	owner, err := d.Owner("/visits")
	fmt.Println(owner.Address, err)
}
