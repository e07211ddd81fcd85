package client_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"

	"github.com/flotilla-kv/flotilla/client"
)

// Keep the fields of a customer in a hash, and count logins in one of them.
func ExampleClient_Hash() {
	c, err := client.New(client.Options{Servers: []string{os.Getenv("FLOTILLA_SERVER")}})
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close()
	ctx := context.Background()

	customer := c.Hash("customer:7")
	if err := customer.MultiPut(ctx, map[string][]byte{"name": []byte("Ann"), "city": []byte("Oslo")}); err != nil {
		log.Fatal(err)
	}
	logins, err := customer.Incr(ctx, "logins", 1)
	fmt.Println(logins, err)

	name, err := customer.Get(ctx, "name")
	fmt.Printf("%s %v\n", name, err)
	_, err = customer.Get(ctx, "mail")
	fmt.Println(err, errors.Is(err, client.ErrNotFound))
	// Output:
	// 1 <nil>
	// Ann <nil>
	// hget "customer:7": nothing found true
}

// Hand jobs to workers. A worker waits while there is no job.
func ExampleClient_List() {
	c, err := client.New(client.Options{Servers: []string{os.Getenv("FLOTILLA_SERVER")}})
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close()
	ctx, stop := context.WithCancel(context.Background())

	jobs, done := c.List("jobs"), make(chan struct{})
	go func() {
		defer close(done)
		for {
			job, err := jobs.PopLeftWait(ctx)
			if err != nil {
				fmt.Println(err)
				return
			}
			fmt.Printf("%s\n", job)
			if string(job) == "mail Bob" {
				stop()
			}
		}
	}()
	for _, job := range []string{"mail Ann", "mail Bob"} {
		if _, err := jobs.PushRight(ctx, []byte(job)); err != nil {
			log.Fatal(err)
		}
	}
	<-done
	// Output:
	// mail Ann
	// mail Bob
	// blpop "jobs": cancelled: nothing found
}

// Show the best players of a game.
func ExampleClient_SortedSet() {
	c, err := client.New(client.Options{Servers: []string{os.Getenv("FLOTILLA_SERVER")}})
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close()
	ctx := context.Background()

	board := c.SortedSet("board")
	for player, points := range map[string]float64{"ann": 30, "bob": 25, "cleo": 10} {
		if _, err := board.Incr(ctx, player, points); err != nil {
			log.Fatal(err)
		}
	}
	best, err := board.Descending().Range(ctx, 0, 1)
	fmt.Println(best, err)
	// Output: [{ann 30} {bob 25}] <nil>
}

// Share the entries of a stream among workers. If a worker does not acknowledge an entry, another worker can claim
// it.
func ExampleStreamGroup() {
	c, err := client.New(client.Options{Servers: []string{os.Getenv("FLOTILLA_SERVER")}})
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close()
	ctx := context.Background()

	purchases := c.Stream("purchases")
	workers := purchases.Group("workers")
	if err := workers.Create(ctx, "0"); err != nil {
		log.Fatal(err)
	}
	for _, item := range []string{"book", "lamp"} {
		if _, err := purchases.Add(ctx, map[string][]byte{"item": []byte(item)}); err != nil {
			log.Fatal(err)
		}
	}
	entries, err := workers.Read(ctx, "worker 1", 10)
	if err != nil {
		log.Fatal(err)
	}
	for _, e := range entries {
		fmt.Printf("%s\n", e.Fields["item"])
	}
	if _, err := workers.Ack(ctx, entries[0].ID); err != nil {
		log.Fatal(err)
	}
	// Suppose that worker 1 has crashed. A real program would claim only entries that have been pending for a
	// minute or so.
	entries, err = workers.Claim(ctx, "worker 2", 0, 10)
	if err != nil {
		log.Fatal(err)
	}
	fmt.Printf("again: %s\n", entries[0].Fields["item"])
	// Output:
	// book
	// lamp
	// again: lamp
}

// Run Redis commands that have no method.
func ExampleClient_Do() {
	c, err := client.New(client.Options{Servers: []string{os.Getenv("FLOTILLA_SERVER")}})
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close()
	ctx := context.Background()

	if _, err := c.Do(ctx, "PFADD", "visitors", "ann", "bob", "ann"); err != nil {
		log.Fatal(err)
	}
	reply, err := c.Do(ctx, "PFCOUNT", "visitors")
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(reply.Int())

	_, err = c.Do(ctx, "SADD", "visitors", "cleo")
	fmt.Println(errors.Is(err, client.ErrWrongType))
	// Output:
	// 2 <nil>
	// true
}

// Store a customer and add it to an index in one atomic step. The keys may be anywhere.
func ExampleCommandOp() {
	c, err := client.New(client.Options{Servers: []string{os.Getenv("FLOTILLA_SERVER")}})
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close()

	result, err := c.Txn().
		If(client.Absent("customer:8")).
		Then(
			client.CommandOp("HSET", "customer:8", "name", "Bob", "city", "Rome"),
			client.CommandOp("SADD", "customers:Rome", "8"),
		).
		Commit(context.Background())
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(result.Succeeded)
	// Output: true
}

// Take from a stock only if there is enough.
func ExampleClient_Eval() {
	c, err := client.New(client.Options{Servers: []string{os.Getenv("FLOTILLA_SERVER")}})
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close()
	ctx := context.Background()

	if _, err := c.Put(ctx, "stock", []byte("5")); err != nil {
		log.Fatal(err)
	}
	const takeScript = `
		if tonumber(redis.call('GET', KEYS[1])) < tonumber(ARGV[1]) then return false end
		return redis.call('DECRBY', KEYS[1], ARGV[1])`
	for range 2 {
		remaining, err := c.Eval(ctx, takeScript, []string{"stock"}, 3)
		if err != nil {
			log.Fatal(err)
		}
		if remaining.IsNull() {
			fmt.Println("not enough")
			continue
		}
		fmt.Println(remaining.Int())
	}
	// Output:
	// 2 <nil>
	// not enough
}
