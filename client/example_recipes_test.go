package client_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"strconv"
	"time"

	"github.com/flotilla-kv/flotilla/client"
)

// The functions in this file are the recipes of docs/recipes.md.

// countView counts a view of a page, and returns the new number of its views.
func countView(ctx context.Context, c *client.Client, page string) (int64, error) {
	return c.Incr(ctx, "views/"+page, 1)
}

// Count the views of a page.
func Example_counter() {
	c := exampleClient()
	defer c.Close()
	for _, page := range []string{"home", "help", "home"} {
		fmt.Println(countView(context.Background(), c, page))
	}
	// Output:
	// 1 <nil>
	// 1 <nil>
	// 2 <nil>
}

// allow reports whether a user may make another call. A window begins with the user's first call.
func allow(ctx context.Context, c *client.Client, user string, limit int64, window time.Duration) (bool, error) {
	key := "rate/" + user
	begin, count := client.PutOp(key, []byte("0"), client.TTL(window)), client.IncrOp(key, 1)
	result, err := c.Txn().If(client.Absent(key)).Then(begin, count).Else(count).Commit(ctx)
	if err != nil {
		return false, err
	}
	return result.Results[len(result.Results)-1].Number <= limit, nil
}

// Allow each user two calls an hour.
func Example_rateLimit() {
	c, ctx := exampleClient(), context.Background()
	defer c.Close()
	for _, user := range []string{"ann", "ann", "ann", "bob"} {
		fmt.Println(allow(ctx, c, user, 2, time.Hour))
	}
	item, err := c.Get(ctx, "rate/ann")
	fmt.Println("expires:", !item.Expires.IsZero(), err)
	// Output:
	// true <nil>
	// true <nil>
	// false <nil>
	// true <nil>
	// expires: true <nil>
}

// addJob adds a job to the queue.
func addJob(ctx context.Context, c *client.Client, task string) error {
	_, err := c.Stream("queue").Add(ctx, map[string][]byte{"task": []byte(task)})
	return err
}

// takeJob returns a job that another worker has had for longer than the timeout. If there is none, it waits for a new one.
func takeJob(ctx context.Context, c *client.Client, worker string, timeout time.Duration) (client.StreamEntry, error) {
	workers := c.Stream("queue").Group("workers")
	jobs, err := workers.Claim(ctx, worker, timeout, 1)
	if err == nil && len(jobs) == 0 {
		jobs, err = workers.Read(ctx, worker, 1)
	}
	if err != nil {
		return client.StreamEntry{}, err
	}
	return jobs[0], nil
}

// finishJob removes a job from the queue.
func finishJob(ctx context.Context, c *client.Client, job client.StreamEntry) error {
	_, err := c.Do(ctx, "XACKDEL", "queue", "workers", "IDS", 1, job.ID)
	return err
}

// Give a job to another worker if the first one has crashed.
func Example_queue() {
	c, ctx := exampleClient(), context.Background()
	defer c.Close()
	if err := errors.Join(c.Stream("queue").Group("workers").Create(ctx, "0"), addJob(ctx, c, "mail Ann")); err != nil {
		log.Fatal(err)
	}
	job, err := takeJob(ctx, c, "worker 1", time.Minute)
	fmt.Println(string(job.Fields["task"]), err)

	// Suppose that worker 1 has crashed. With a timeout of 0, this example does not have to wait.
	job, err = takeJob(ctx, c, "worker 2", 0)
	fmt.Println(string(job.Fields["task"]), err)
	fmt.Println(finishJob(ctx, c, job))
	fmt.Println(c.Stream("queue").Len(ctx))
	// Output:
	// mail Ann <nil>
	// mail Ann <nil>
	// <nil>
	// 0 <nil>
}

// saveOrder writes an order and its entry in the feed, or neither.
func saveOrder(ctx context.Context, c *client.Client, id string, order []byte) error {
	return c.Update(ctx, func(tx *client.Tx) error {
		tx.Put("orders/"+id, order)
		tx.Stream("order-changes").Add(map[string][]byte{"id": []byte(id), "order": order})
		return nil
	})
}

// followOrders passes the changes after an ID to handle, until that fails or ctx ends. "0" means all changes.
func followOrders(ctx context.Context, c *client.Client, after string, handle func(client.StreamEntry) error) error {
	for {
		changes, err := c.Stream("order-changes").Read(ctx, after, 100)
		if err != nil {
			return err
		}
		for _, change := range changes {
			if err := handle(change); err != nil {
				return err
			}
			after = change.ID
		}
	}
}

// loadOrders passes all orders to handle, and returns the ID after which their changes begin.
func loadOrders(ctx context.Context, c *client.Client, handle func(client.Item)) (after string, err error) {
	err = c.View(ctx, func(v *client.View) error {
		for order, err := range v.Scan(ctx, client.Prefix("orders/")) {
			if err != nil {
				return err
			}
			handle(order)
		}
		after, err = v.Stream("order-changes").LastID(ctx)
		return err
	})
	return after, err
}

// Start a feed with the current keys, and continue it after its consumer was down.
func Example_feed() {
	root, ctx := exampleClient(), context.Background()
	defer root.Close()
	c := root.Database(1) // Other examples have orders too.
	if err := saveOrder(ctx, c, "7", []byte("new")); err != nil {
		log.Fatal(err)
	}
	lastID, err := loadOrders(ctx, c, func(order client.Item) { fmt.Printf("%s is %s\n", order.Key, order.Value) })
	if err != nil {
		log.Fatal(err)
	}
	errStopped := errors.New("the consumer stops")
	handleOne := func(change client.StreamEntry) error {
		fmt.Printf("%s is %s\n", change.Fields["id"], change.Fields["order"])
		lastID = change.ID
		return errStopped
	}
	if err := errors.Join(saveOrder(ctx, c, "7", []byte("open")), saveOrder(ctx, c, "7", []byte("paid"))); err != nil {
		log.Fatal(err)
	}
	for range 2 {
		fmt.Println(followOrders(ctx, c, lastID, handleOne))
	}
	// Output:
	// orders/7 is new
	// 7 is open
	// the consumer stops
	// 7 is paid
	// the consumer stops
}

// setPoolSize changes two settings in one step.
func setPoolSize(ctx context.Context, c *client.Client, low, high int) error {
	_, err := c.Txn().Then(
		client.PutOp("config{app}/pool-min", []byte(strconv.Itoa(low))),
		client.PutOp("config{app}/pool-max", []byte(strconv.Itoa(high))),
	).Commit(ctx)
	return err
}

// currentSettings returns all settings as of one moment. It sends no request.
func currentSettings(m *client.Mirror) map[string]string {
	settings := make(map[string]string)
	for _, item := range m.Items() {
		settings[item.Key] = string(item.Value)
	}
	return settings
}

// Change settings that all instances of a program keep in memory.
func Example_configuration() {
	c, ctx := exampleClient(), context.Background()
	defer c.Close()
	m, err := c.Mirror(ctx, "config{app}/")
	if err != nil {
		log.Fatal(err)
	}
	defer m.Close()
	if err := setPoolSize(ctx, c, 2, 8); err != nil {
		log.Fatal(err)
	}
	for changed := m.Changed(); len(m.Items()) == 0 && m.Err() == nil; changed = m.Changed() {
		<-changed
	}
	fmt.Println(currentSettings(m))
	// Output: map[config{app}/pool-max:8 config{app}/pool-min:2]
}
