package client_test

import (
	"context"
	"fmt"
	"maps"
	"slices"

	"github.com/flotilla-kv/flotilla/client"
)

// zoneOf returns the zone in which the writes of a key are handled.
func zoneOf(ctx context.Context, c *client.Client, key string) (string, error) {
	route, err := c.Locate(ctx, key)
	return route.Leader.Zone, err
}

// dispatch gives each key to the worker that runs beside its leader.
func dispatch(ctx context.Context, c *client.Client, keys []string, send func(node string, keys []string) error) error {
	byNode, err := c.GroupByNode(ctx, keys...)
	if err != nil {
		return err
	}
	for node, keys := range byNode {
		if err := send(node.Name, keys); err != nil {
			return err
		}
	}
	return nil
}

// followNode calls the function assign with the shards that a node leads, at the start and after each change of routes,
// until assign returns false.
func followNode(ctx context.Context, c *client.Client, node string, assign func([]int) bool) error {
	led := make(map[int]bool)
	for changes, err := range c.Routes(ctx) {
		if err != nil {
			return err
		}
		for _, route := range changes {
			delete(led, route.Shard)
			if route.Leader.Name == node {
				led[route.Shard] = true
			}
		}
		if !assign(slices.Sorted(maps.Keys(led))) {
			break
		}
	}
	return nil
}

func ExampleClient_Locate() {
	c := exampleClient()
	defer c.Close()
	ctx := context.Background()
	cart, order := must(c.Locate(ctx, "cart{7}")), must(c.Locate(ctx, "order{7}"))
	fmt.Println(cart.Shard == order.Shard, cart.Leader.Name, len(cart.Replicas))
	fmt.Printf("zone %q\n", must(zoneOf(ctx, c, "cart{7}")))
	// Output:
	// true n1 1
	// zone ""
}

func ExampleClient_GroupByNode() {
	c := exampleClient()
	defer c.Close()
	fmt.Println(dispatch(context.Background(), c, []string{"a", "b", "c"}, func(node string, keys []string) error {
		fmt.Println(node, keys)
		return nil
	}))
	// Output:
	// n1 [a b c]
	// <nil>
}

// Work on the shards that one node leads.
func ExampleClient_Routes() {
	c := exampleClient()
	defer c.Close()
	fmt.Println(followNode(context.Background(), c, "n1", func(shards []int) bool {
		if len(shards) < len(c.Map().Shards) {
			return true
		}
		fmt.Println("n1 leads all shards")
		return false
	}))
	// Output:
	// n1 leads all shards
	// <nil>
}

func ExampleClient_Stats() {
	c := exampleClient()
	defer c.Close()
	must(c.Put(context.Background(), "greeting", []byte("hello")))
	for _, n := range c.Stats().Nodes {
		fmt.Println(n.Node.Name, n.Requests > 0)
	}
	// Output: n1 true
}
