// Hello is the Go program of the README. Start a cluster with "flotilla dev", and then:
//
//	go run ./examples/hello 127.0.0.1:7000
package main

import (
	"context"
	"errors"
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
	// Keys of any shards change in one step, and only once, even if the client has to retry.
	_, err = c.Txn().Then(client.IncrOp("stock", -3), client.IncrOp("sold", 3)).Commit(ctx)
	check(err)
	// All reads of a view show one moment, and take no locks.
	check(c.View(ctx, func(v *client.View) error {
		stock, stockErr := v.Get(ctx, "stock")
		sold, soldErr := v.Get(ctx, "sold")
		fmt.Printf("%s in stock, %s sold\n", stock.Value, sold.Value)
		return errors.Join(stockErr, soldErr)
	}))
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
