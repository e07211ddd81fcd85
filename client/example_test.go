package client_test

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"log"
	"os"
	"strconv"
	"time"

	"go.opentelemetry.io/otel"
	"google.golang.org/grpc/credentials"

	"github.com/flotilla-kv/flotilla/client"
)

// Connect to a cluster, write a key and read it. To run the examples, start a cluster with
// "flotilla dev" and set FLOTILLA_SERVER to 127.0.0.1:7000.
func Example() {
	c, err := client.New(client.Options{Servers: []string{os.Getenv("FLOTILLA_SERVER")}})
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close()
	ctx := context.Background()

	if _, err := c.Put(ctx, "greeting", []byte("hello")); err != nil {
		log.Fatal(err)
	}
	item, err := c.Get(ctx, "greeting")
	if err != nil {
		log.Fatal(err)
	}
	fmt.Printf("%s\n", item.Value)

	_, err = c.Get(ctx, "farewell")
	fmt.Println(errors.Is(err, client.ErrNotFound))
	// Output:
	// hello
	// true
}

// Trace calls with OpenTelemetry. Your program's tracer provider decides what is recorded and where it is sent.
// Each recorded call has spans for the node, the Raft log and the state machine.
func ExampleNew_tracing() {
	c, err := client.New(client.Options{
		Servers: []string{os.Getenv("FLOTILLA_SERVER")},
		Tracer:  otel.GetTracerProvider(),
	})
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close()
}

// Connect with TLS. The node and the client check each other's certificates.
func ExampleNew_tls() {
	certificate, err := tls.LoadX509KeyPair(os.Getenv("FLOTILLA_TLS_CERT"), os.Getenv("FLOTILLA_TLS_KEY"))
	if err != nil {
		log.Fatal(err)
	}
	ca, err := os.ReadFile(os.Getenv("FLOTILLA_TLS_CA"))
	if err != nil {
		log.Fatal(err)
	}
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(ca)

	c, err := client.New(client.Options{
		Servers:     []string{os.Getenv("FLOTILLA_TLS_SERVER")},
		Credentials: credentials.NewTLS(&tls.Config{Certificates: []tls.Certificate{certificate}, RootCAs: roots}),
	})
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close()

	_, err = c.Put(context.Background(), "greeting", []byte("hello"))
	fmt.Println(err)
	// Output: <nil>
}

// Take a lock that is released after 30 seconds if its holder crashes.
func ExampleClient_Put() {
	c, err := client.New(client.Options{Servers: []string{os.Getenv("FLOTILLA_SERVER")}})
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close()
	ctx := context.Background()

	lock, err := c.Put(ctx, "lock", []byte("worker 1"), client.IfAbsent(), client.TTL(30*time.Second))
	if err != nil {
		log.Fatal(err)
	}

	// With Previous, the error contains the current value.
	_, err = c.Put(ctx, "lock", []byte("worker 2"), client.IfAbsent(), client.TTL(30*time.Second), client.Previous())
	var conditionErr *client.ConditionError
	if errors.As(err, &conditionErr) {
		fmt.Printf("locked by %s\n", conditionErr.Found.Value)
	}

	// Release the lock, but only if it is still ours.
	if _, err := c.Delete(ctx, "lock", client.DeleteVersion(lock.Version)); err != nil {
		log.Fatal(err)
	}
	// Output: locked by worker 1
}

// Choose how fresh a read must be.
func ExampleClient_Get_consistency() {
	c, err := client.New(client.Options{Servers: []string{os.Getenv("FLOTILLA_SERVER")}})
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close()
	ctx := context.Background()

	if _, err := c.Put(ctx, "config", []byte("v1")); err != nil {
		log.Fatal(err)
	}

	// Linearizable: sees every write that was acknowledged before.
	item, err := c.Get(ctx, "config")
	fmt.Printf("%s %v\n", item.Value, err)

	// Also linearizable, but any replica may serve the read.
	item, err = c.Get(ctx, "config", client.Follower())
	fmt.Printf("%s %v\n", item.Value, err)

	// Quickest: any replica may respond at once, with data that is up to 5 seconds old.
	_, err = c.Get(ctx, "config", client.Stale(5*time.Second))
	fmt.Println(err == nil || errors.Is(err, client.ErrNotFound))
	// Output:
	// v1 <nil>
	// v1 <nil>
	// true
}

// Count something exactly once. The client retries an increment after a lost connection or a
// change of leaders, but the increment takes effect at most once.
func ExampleClient_Incr() {
	c, err := client.New(client.Options{Servers: []string{os.Getenv("FLOTILLA_SERVER")}})
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close()
	ctx := context.Background()

	if _, err := c.Put(ctx, "visits", []byte("41")); err != nil {
		log.Fatal(err)
	}
	n, err := c.Incr(ctx, "visits", 1)
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(n)
	// Output: 42
}

// Find out whether a write that failed has taken effect.
func ExampleClient_Outcome() {
	c, err := client.New(client.Options{Servers: []string{os.Getenv("FLOTILLA_SERVER")}})
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close()

	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	_, err = c.Incr(ctx, "orders", 1)
	var unknown *client.UnknownOutcomeError
	switch {
	case err == nil:
		fmt.Println("counted")
	case errors.As(err, &unknown):
		// The write was sent, but no response came in time. Ask what happened.
		outcome, err := c.Outcome(context.Background(), unknown.Write)
		if err != nil {
			log.Fatal(err)
		}
		// If the outcome is client.NotApplied, it is safe to repeat the write.
		fmt.Println(outcome)
	default:
		// The write had no effect.
		fmt.Println("not counted:", err)
	}
	// Output: counted
}

// Change a value that others may change at the same time.
func ExampleClient_CompareAndSwap() {
	c, err := client.New(client.Options{Servers: []string{os.Getenv("FLOTILLA_SERVER")}})
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close()
	ctx := context.Background()

	if _, err := c.Put(ctx, "members", []byte("ann")); err != nil {
		log.Fatal(err)
	}
	for {
		item, err := c.Get(ctx, "members")
		if err != nil {
			log.Fatal(err)
		}
		newValue := fmt.Appendf(nil, "%s,bob", item.Value)
		_, err = c.CompareAndSwap(ctx, "members", item.Value, newValue)
		if errors.Is(err, client.ErrConditionFailed) {
			// Another client changed the value first, so try again.
			continue
		}
		if err != nil {
			log.Fatal(err)
		}
		fmt.Printf("%s\n", newValue)
		return
	}
	// Output: ann,bob
}

// Move an item between two keys atomically. Both keys contain the tag {7}, so they are in the
// same shard, and the transaction costs no more than a Put.
func ExampleClient_Txn() {
	c, err := client.New(client.Options{Servers: []string{os.Getenv("FLOTILLA_SERVER")}})
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close()
	ctx := context.Background()

	if _, err := c.Put(ctx, "cart{7}", []byte("book")); err != nil {
		log.Fatal(err)
	}
	result, err := c.Txn().
		If(client.ValueIs("cart{7}", []byte("book"))).
		Then(client.DeleteOp("cart{7}"), client.PutOp("order{7}", []byte("book"))).
		Else(client.GetOp("cart{7}")).
		Commit(ctx)
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(result.Succeeded)
	// Output: true
}

// If one increment fails, neither takes effect.
func ExampleOpError() {
	c, err := client.New(client.Options{Servers: []string{os.Getenv("FLOTILLA_SERVER")}})
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close()
	ctx := context.Background()

	if _, err := c.Batch(ctx, client.PutOp("from", []byte("100")), client.PutOp("to", []byte("20.50"))); err != nil {
		log.Fatal(err)
	}
	_, err = c.Txn().Then(client.IncrOp("from", -30), client.IncrOp("to", 30)).Commit(ctx)
	fmt.Println(err)
	from, err := c.Get(ctx, "from")
	fmt.Println(string(from.Value), err)
	// Output:
	// txn: operation 1 on "to": value is not an integer
	// 100 <nil>
}

// Transfer money between two accounts. The keys may be in different shards. No client sees the money in
// both accounts or in neither.
func ExampleClient_Txn_transfer() {
	c, err := client.New(client.Options{Servers: []string{os.Getenv("FLOTILLA_SERVER")}})
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close()
	ctx := context.Background()

	// balances reads two accounts atomically.
	balances := func(a, b string) (values [2]int, versions [2]uint64, err error) {
		result, err := c.Txn().Then(client.GetOp(a), client.GetOp(b)).Commit(ctx)
		for i, r := range result.Results {
			if r.Err != nil {
				return values, versions, fmt.Errorf("%s: %w", r.Item.Key, r.Err)
			}
			if values[i], err = strconv.Atoi(string(r.Item.Value)); err != nil {
				return values, versions, err
			}
			versions[i] = r.Item.Version
		}
		return values, versions, err
	}
	transfer := func(from, to string, amount int) error {
		for {
			values, versions, err := balances(from, to)
			if err != nil {
				return err
			}
			if values[0] < amount {
				return fmt.Errorf("%s has only %d", from, values[0])
			}
			result, err := c.Txn().
				If(client.VersionIs(from, versions[0]), client.VersionIs(to, versions[1])).
				Then(
					client.PutOp(from, []byte(strconv.Itoa(values[0]-amount))),
					client.PutOp(to, []byte(strconv.Itoa(values[1]+amount))),
				).
				SkipVersions().
				Commit(ctx)
			if err != nil {
				// After ErrUnknownOutcome, Client.Outcome tells whether the transfer took effect.
				return err
			}
			if result.Succeeded {
				return nil
			}
			// Another client has changed an account since it was read, so try again.
		}
	}

	if _, err := c.Batch(ctx, client.PutOp("account:ann", []byte("100")), client.PutOp("account:bob", []byte("20"))); err != nil {
		log.Fatal(err)
	}
	fmt.Println(transfer("account:ann", "account:bob", 30))
	fmt.Println(transfer("account:ann", "account:bob", 80))
	values, _, err := balances("account:ann", "account:bob")
	fmt.Println(values, err)
	// Output:
	// <nil>
	// account:ann has only 70
	// [70 50] <nil>
}

// List the keys with a prefix in order.
func ExampleClient_Scan() {
	c, err := client.New(client.Options{Servers: []string{os.Getenv("FLOTILLA_SERVER")}})
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close()
	ctx := context.Background()

	for _, name := range []string{"cleo", "ann", "bob"} {
		if _, err := c.Put(ctx, "user:"+name, nil); err != nil {
			log.Fatal(err)
		}
	}
	for item, err := range c.Scan(ctx, client.Prefix("user:"), client.KeysOnly()) {
		if err != nil {
			log.Fatal(err)
		}
		fmt.Println(item.Key)
	}
	// Output:
	// user:ann
	// user:bob
	// user:cleo
}

// Watch keys, stop, and resume later without missing a change.
func ExampleClient_WatchPrefix() {
	c, err := client.New(client.Options{Servers: []string{os.Getenv("FLOTILLA_SERVER")}})
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close()
	ctx := context.Background()

	put := func(key string) {
		if _, err := c.Put(ctx, key, []byte("new")); err != nil {
			log.Fatal(err)
		}
	}
	printNextEvent := func(w *client.Watcher) {
		event, err := w.Next(ctx)
		if err != nil {
			log.Fatal(err)
		}
		fmt.Printf("%v %s %s\n", event.Kind, event.Key, event.Value)
	}

	w, err := c.WatchPrefix(ctx, "job:")
	if err != nil {
		log.Fatal(err)
	}
	put("job:1")
	printNextEvent(w)
	// A real program stores the token where it finds it after a restart.
	token := w.Token()
	w.Close()

	// This change happens while no client is watching.
	put("job:2")

	w, err = c.WatchPrefix(ctx, "job:", client.FromToken(token))
	if err != nil {
		log.Fatal(err)
	}
	defer w.Close()
	printNextEvent(w)
	// Output:
	// put job:1 new
	// put job:2 new
}
