package client_test

import (
	"context"
	"fmt"

	"github.com/flotilla-kv/flotilla/client"
)

// offer lists this process under each of its services for as long as it serves them.
func offer(ctx context.Context, c *client.Client, address string, services []string, serve func(context.Context) error) error {
	owner, err := c.NewOwner(ctx)
	if err != nil {
		return err
	}
	defer owner.Close(ctx)
	for _, service := range services {
		if err := owner.Put(ctx, "services/"+service+"/"+address, []byte(address)); err != nil {
			return err
		}
	}
	return serve(owner.Context())
}

// Register a process, so that others find it only while it is alive.
func ExampleClient_NewOwner() {
	c, ctx := exampleClient(), context.Background()
	defer c.Close()
	fmt.Println(offer(ctx, c, "worker1:8080", []string{"search", "thumbnails"}, func(ctx context.Context) error {
		item, err := c.Get(ctx, "services/search/worker1:8080")
		fmt.Println(string(item.Value), item.Owned())
		return err
	}))
	fmt.Println(c.Count(ctx, client.Prefix("services/")))
	// Output:
	// worker1:8080 true
	// <nil>
	// 0 <nil>
}
