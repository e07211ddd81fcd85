// Locate prints which node leads the shard of each key. Start a cluster with "flotilla dev", and then:
//
//	go run ./examples/locate 127.0.0.1:7000 'cart{7}' 'order{7}'
package main

import (
	"context"
	"fmt"
	"log"
	"os"

	"github.com/flotilla-kv/flotilla/client"
)

func main() {
	if len(os.Args) < 3 {
		log.Fatal("usage: locate SERVER KEY...")
	}
	ctx := context.Background()
	c, err := client.New(client.Options{Servers: os.Args[1:2]})
	check(err)
	defer c.Close()
	for _, key := range os.Args[2:] {
		route, err := c.Locate(ctx, key)
		check(err)
		fmt.Printf("%s: shard %d, group %d, led by %s\n", key, route.Shard, route.Group, route.Leader.Name)
	}
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
