package client_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"strconv"

	"github.com/flotilla-kv/flotilla/client"
)

// lead waits until this process is the leader, and works until it no longer is.
func lead(ctx context.Context, c *client.Client, self string, work func(context.Context, *client.Lock) error) error {
	lock, err := c.Lock(ctx, "leader", client.LockValue([]byte(self)))
	if err != nil {
		return err
	}
	defer lock.Unlock(ctx)
	return work(lock.Context(), lock)
}

// configure calls the function apply with all settings, once at the start and then after each change, until apply
// returns false.
func configure(ctx context.Context, c *client.Client, apply func([]client.Item) bool) error {
	m, err := c.Mirror(ctx, "config/")
	if err != nil {
		return err
	}
	defer m.Close()
	for m.Err() == nil {
		changed := m.Changed()
		if !apply(m.Items()) {
			return nil
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return m.Err()
}

// newestOrders returns a page of orders, newest first. after is the last key of the previous page, or empty.
func newestOrders(ctx context.Context, c *client.Client, after string) (page []client.Item, err error) {
	for item, err := range c.Scan(ctx, client.Prefix("orders/"), client.Reverse(), client.Limit(20), client.After(after)) {
		if err != nil {
			return nil, err
		}
		page = append(page, item)
	}
	return page, nil
}

// transfer moves an amount between two accounts, or changes nothing.
func transfer(ctx context.Context, c *client.Client, from, to string, amount int) error {
	add := func(tx *client.Tx, key string, amount int) error {
		item, err := tx.Get(key)
		if err != nil {
			return err
		}
		balance, err := strconv.Atoi(string(item.Value))
		if err != nil || balance+amount < 0 {
			return fmt.Errorf("%s has %s", key, item.Value)
		}
		tx.Put(key, []byte(strconv.Itoa(balance+amount)))
		return nil
	}
	return c.Update(ctx, func(tx *client.Tx) error { return errors.Join(add(tx, from, -amount), add(tx, to, amount)) })
}

// setScore stores a player's score in a string, and keeps the index of all scores in step with it.
func setScore(ctx context.Context, c *client.Client, player string, change func(old int) int) error {
	return c.Update(ctx, func(tx *client.Tx) error {
		item, err := tx.Get("score/" + player)
		if err != nil && !errors.Is(err, client.ErrNotFound) {
			return err
		}
		old, _ := strconv.Atoi(string(item.Value))
		score := change(old)
		tx.Put("score/"+player, []byte(strconv.Itoa(score)))
		tx.SortedSet("ranking").Add(player, float64(score))
		return nil
	})
}

// Keep an index in a sorted set beside the strings, and read both from one snapshot.
func ExampleTx_SortedSet() {
	c, err := client.New(client.Options{Servers: []string{os.Getenv("FLOTILLA_SERVER")}})
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close()
	ctx := context.Background()

	for _, player := range []string{"ann", "bob", "bob"} {
		if err := setScore(ctx, c, player, func(old int) int { return old + 10 }); err != nil {
			log.Fatal(err)
		}
	}
	var best client.Item
	err = c.Update(ctx, func(tx *client.Tx) error {
		top, err := tx.SortedSet("ranking").Descending().Range(0, 0)
		if err != nil || len(top) == 0 {
			return err
		}
		best, err = tx.Get("score/" + top[0].Member)
		return err
	})
	fmt.Printf("%s %s %v\n", best.Key, best.Value, err)
	// Output:
	// score/bob 20 <nil>
}

// listen calls the function handle with each message on a channel, until handle returns false.
func listen(ctx context.Context, s *client.Subscription, handle func(client.Message) bool) error {
	defer s.Close()
	for {
		switch m, err := s.Next(ctx); {
		case errors.Is(err, client.ErrMissed):
			log.Print(err) // the subscription goes on
		case err != nil || !handle(m):
			return err
		}
	}
}

func exampleClient(ops ...client.Op) *client.Client {
	c, err := client.New(client.Options{Servers: []string{os.Getenv("FLOTILLA_SERVER")}})
	if err == nil && len(ops) > 0 {
		_, err = c.Batch(context.Background(), ops...)
	}
	if err != nil {
		log.Fatal(err)
	}
	return c
}

// Elect a leader, whose write takes effect only while it leads.
func ExampleClient_Lock() {
	c := exampleClient()
	defer c.Close()
	fmt.Println(lead(context.Background(), c, "worker 1", func(ctx context.Context, lock *client.Lock) error {
		holder, err := c.Holder(ctx, "leader")
		if err != nil {
			return err
		}
		result, err := c.Txn().If(lock.Held()).Then(client.PutOp("report", []byte("done"))).Commit(ctx)
		fmt.Println(string(holder.Value), result.Succeeded)
		return err
	}))
	// Output:
	// worker 1 true
	// <nil>
}

// Keep settings in memory.
func ExampleClient_Mirror() {
	c := exampleClient(client.PutOp("config/colour", []byte("blue")))
	defer c.Close()
	fmt.Println(configure(context.Background(), c, func(settings []client.Item) bool {
		fmt.Println(settings[0].Key, string(settings[0].Value))
		return false
	}))
	// Output:
	// config/colour blue
	// <nil>
}

// List the newest orders, page by page.
func ExampleReverse() {
	var orders []client.Op
	for i := range 45 {
		orders = append(orders, client.PutOp(fmt.Sprintf("orders/%06d", i), nil))
	}
	c := exampleClient(orders...)
	defer c.Close()
	for last := ""; ; {
		page, err := newestOrders(context.Background(), c, last)
		if err != nil || len(page) == 0 {
			fmt.Println(err)
			return
		}
		last = page[len(page)-1].Key
		fmt.Println(page[0].Key, "to", last)
	}
	// Output:
	// orders/000044 to orders/000025
	// orders/000024 to orders/000005
	// orders/000004 to orders/000000
	// <nil>
}

// Transfer money between two accounts, which may be in different shards.
func ExampleClient_Update() {
	c := exampleClient(client.PutOp("checking", []byte("100")), client.PutOp("savings", []byte("20")))
	defer c.Close()
	fmt.Println(transfer(context.Background(), c, "checking", "savings", 30))
	fmt.Println(transfer(context.Background(), c, "checking", "savings", 80))
	// Output:
	// <nil>
	// checking has 70
}

// Get the messages of a channel.
func ExampleClient_Subscribe() {
	c, ctx := exampleClient(), context.Background()
	defer c.Close()
	s, err := c.Subscribe(ctx, "orders")
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(c.Publish(ctx, "orders", []byte("7 is paid")))
	fmt.Println(listen(ctx, s, func(m client.Message) bool {
		fmt.Println(m.Channel, string(m.Payload))
		return false
	}))
	// Output:
	// 1 <nil>
	// orders 7 is paid
	// <nil>
}
