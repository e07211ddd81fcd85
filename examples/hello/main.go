// Hello is the Go program of the README. Start a cluster with "flotilla dev", and then:
//
//	go run ./examples/hello 127.0.0.1:7000
package main

import (
	"context"
	"fmt"
	"log"
	"os"

	"github.com/flotilla-kv/flotilla/client"
)

func main() {
	ctx := context.Background()
	c, err := client.New(client.Options{Servers: os.Args[1:]}) // any node will do
	check(err)
	defer c.Close()
	_, err = c.Put(ctx, "stock", []byte("10"))
	check(err)
	// Both keys change in one step, and only once, even if the client has to retry.
	sale := c.Txn().Then(client.IncrOp("stock", -3), client.IncrOp("sold", 3))
	result, err := sale.Commit(ctx)
	check(err)
	fmt.Println(result.Results[0].Number, "in stock; the sale used", result.Shards, "shards")
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
